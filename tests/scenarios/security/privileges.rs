//! Root ignores the PostgreSQL user's links, and output hides secrets and control characters.

use std::fs;
use std::os::unix::fs::{MetadataExt, lchown, symlink};

use anyhow::{Context, Result, ensure};
use cluster_tests::{ClusterBuilder, WAIT_TIMEOUT, orphans};
use serde_json::Value;

#[test]
fn root_follows_a_link_of_postgres_only_into_its_own_directories() -> Result<()> {
    let mut cluster = ClusterBuilder::new("links").members(1, 0).start()?;
    cluster.wait_primary(WAIT_TIMEOUT)?;
    cluster.members[0].kill_host()?;
    let member = &cluster.members[0];
    let (state, closed) = (member.state_dir(), member.folder.join("closed"));
    let postgres = fs::metadata(&state)?.uid();
    let link = |target: &std::path::Path, name: &std::path::Path| {
        symlink(target, name).and_then(|()| lchown(name, Some(postgres), None))
    };
    let require_refusal = |name: &std::path::Path| -> Result<()> {
        let (has_succeeded, output) = member.run_daemon(&[])?;
        let is_named = output.contains(&name.display().to_string());
        ensure!(
            !has_succeeded && is_named && output.contains("symbolic link"),
            "{output}"
        );
        Ok(fs::remove_file(name)?)
    };
    fs::create_dir(&closed)?;

    let log = state.join("guard.log");
    fs::remove_file(&log)?;
    link(&closed.join("made"), &log)?;
    require_refusal(&log)?;

    let moved = state.with_file_name("moved");
    fs::rename(&state, &moved)?;
    link(&closed, &state)?;
    require_refusal(&state)?;
    ensure!(fs::metadata(&closed)?.uid() == 0 && fs::read_dir(&closed)?.count() == 0);

    link(&moved, &state)?;
    cluster.members[0].start()?;
    cluster.wait_primary(WAIT_TIMEOUT)?;
    cluster.finish()
}

#[test]
fn output_hides_secrets_and_control_characters_and_doctor_gives_advice() -> Result<()> {
    const SECRET: &str = "made-up-value";
    let cluster = ClusterBuilder::new("shown").members(1, 0).start()?;
    cluster.wait_primary(WAIT_TIMEOUT)?;
    // The host's own token has the role viewer.
    let published = fs::read(cluster.members[0].state_dir().join("client.json"))?;
    let published: Value = serde_json::from_slice(&published)?;
    let token = published["token"].as_str().context("no token")?;
    let viewer = |arguments: &[&str]| -> Result<String> {
        let mut command = cluster.ctl_command(arguments)?;
        let output = orphans::output(command.env("CLUSTERCTL_TOKEN", token))?;
        ensure!(output.status.success(), "{arguments:?}: {output:?}");
        Ok(String::from_utf8(output.stdout)?)
    };
    let header = format!("Authorization: Bearer {token}\r\n\r\n");
    let read = |path| anyhow::Ok(cluster.request(0, "GET", path, &header)?.body);
    let require_hidden = || -> Result<()> {
        let mut shown = read("/config")? + &read("/ui/state")?;
        for command in ["history", "events", "settings show", "settings history"] {
            let mut arguments: Vec<&str> = command.split(' ').collect();
            arguments.extend(["-o", "json"]);
            shown += &viewer(&arguments)?;
        }
        shown += &fs::read_to_string(cluster.members[0].log())?;
        ensure!(
            shown.contains("app.jwt") && !shown.contains(SECRET),
            "{shown}"
        );
        Ok(())
    };
    let assignment = format!("parameters.app.jwt={SECRET}");
    cluster.ctl(&["settings", "set", &assignment, "--yes"])?;
    require_hidden()?;

    // The masked document can be sent back.
    let reply = cluster.send(0, "PUT", "/config", &read("/config")?)?;
    ensure!(reply.status == 200, "{}", reply.body);
    ensure!(cluster.send(0, "GET", "/config", "")?.body.contains(SECRET));
    ensure!(cluster.ctl(&["settings", "show"])?.contains(SECRET));

    cluster.ctl(&["settings", "set", "parameters.app.jwt=", "--yes"])?;
    require_hidden()?;
    let masked = ["settings", "set", "parameters.app.jwt=********", "--yes"];
    ensure!(cluster.ctl(&masked).is_err());

    let hostile = "parameters.application_name=a\u{1b}[2J\u{202e}b";
    let mut shown = cluster.ctl(&["settings", "set", hostile, "--yes"])?;
    for format in ["table", "tsv", "json", "yaml"] {
        shown += &cluster.ctl(&["history", "-o", format])?;
    }
    ensure!(
        shown.contains("[2J") && !shown.contains(['\u{1b}', '\u{202e}']),
        "{shown:?}"
    );
    cluster.ctl(&["settings", "set", "parameters.application_name=", "--yes"])?;

    let doctor = orphans::output(&mut cluster.ctl_command(&["doctor", "-o", "json"])?)?;
    let doctor: Value = serde_json::from_slice(&doctor.stdout)?;
    let advisories = doctor["security"]["advisories"].as_array();
    let advisories = advisories.with_context(|| doctor.to_string())?;
    for name in [
        "no-tls",
        "shared-admin-token",
        "plain-text-clients",
        "password-free-access",
    ] {
        ensure!(
            advisories.iter().any(|found| found["name"] == name),
            "{doctor}"
        );
    }
    cluster.finish()
}
