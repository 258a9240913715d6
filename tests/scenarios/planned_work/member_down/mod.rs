//! Every command acts on the reachable members, or is refused at once, while a member is down.

use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use clap::{Command, CommandFactory as _};
use cluster_tests::cluster::{config, write_private};
use cluster_tests::{Cluster, ClusterBuilder, Cut, WAIT_TIMEOUT, orphans};
use clusterctl::cli::Arguments;
use serde_json::Value;

use crate::hosts::{eventually, wait_sql};

/// Below every timeout for which a command could wait for the member.
const AT_ONCE: Duration = Duration::from_secs(15);

/// The expected result and the arguments of each command.
fn rows() -> impl Iterator<Item = (&'static str, &'static str)> {
    let lines = include_str!("commands.txt").lines();
    lines
        .filter(|line| !line.starts_with('#'))
        .filter_map(|line| line.split_once(' '))
}

/// `command` and its subcommands, if they can be run and are not among `rows`.
fn unlisted(command: &Command, rows: &[&[&str]]) -> Vec<String> {
    let (name, mut missing) = (command.get_name(), Vec::new());
    let is_own = |row: &&[&str]| {
        row.first()
            .is_none_or(|it| command.find_subcommand(it).is_none())
    };
    if !command.is_subcommand_required_set() && !rows.iter().any(is_own) {
        missing.push(name.to_owned());
    }
    for child in command.get_subcommands() {
        let rows = rows
            .iter()
            .filter(|row| row.first() == Some(&child.get_name()));
        let rows: Vec<&[&str]> = rows.map(|row| &row[1..]).collect();
        missing.extend(
            unlisted(child, &rows)
                .iter()
                .map(|it| format!("{name} {it}")),
        );
    }
    missing
}

#[test]
fn every_command_is_in_the_table() {
    let words: Vec<Vec<&str>> = rows()
        .map(|(_, line)| line.split_whitespace().collect())
        .collect();
    let rows: Vec<&[&str]> = words.iter().map(Vec::as_slice).collect();
    let missing = unlisted(&Arguments::command(), &rows);
    assert!(missing.is_empty(), "add to commands.txt: {missing:?}");
}

fn cluster_status(cluster: &Cluster) -> Result<Value> {
    Ok(serde_json::from_str(
        &cluster.ctl(&["status", "-o", "json"])?,
    )?)
}

/// Replaces the placeholders of a row.
fn expand(cluster: &Cluster, down: usize, line: &str) -> Result<String> {
    let mut line = line
        .replace("{down}", &cluster.members[down].name)
        .replace("{dir}", &cluster.folder.to_string_lossy());
    if line.contains("{snapshot}") {
        let id = eventually("the snapshot", || {
            let list = cluster.ctl(&["snapshot", "list", "-o", "tsv"])?;
            let row = list.lines().find_map(|row| row.split_once("\tcompleted"));
            Ok(row.with_context(|| list.clone())?.0.to_owned())
        })?;
        line = line.replace("{snapshot}", &id);
    }
    if !line.contains('{') {
        return Ok(line);
    }
    let primary = cluster.wait_primary(WAIT_TIMEOUT)?;
    let standby = &cluster.members[3 - primary - down];
    Ok(line
        .replace("{standby}", &standby.name)
        .replace("{config}", &standby.config_file().to_string_lossy())
        .replace("{grpc}", &standby.grpc())
        .replace("{http}", &cluster.members[primary].http()))
}

fn run_row(cluster: &Cluster, down: usize, expected: &str, line: &str) -> Result<()> {
    let line = expand(cluster, down, line)?;
    let words: Vec<&str> = line.split_whitespace().chain(["--yes"]).collect();
    let began = Instant::now();
    let mut command = cluster.ctl_command(&words)?;
    // Some commands write a file to the current directory.
    let output = orphans::output(command.current_dir(&cluster.folder).env("VISUAL", "true"))?;
    let (code, took) = (output.status.code().unwrap_or(-1), began.elapsed());
    eprintln!("{took:>8.1?} {code} {line}");
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(
        expected.starts_with(&code.to_string()),
        "exit code {code}: {errors}"
    );
    let name = cluster.members[down].name.as_str();
    let is_named = errors.contains(name) || String::from_utf8_lossy(&output.stdout).contains(name);
    ensure!(
        is_named || !expected.ends_with('!'),
        "{name} is not named: {errors}"
    );
    let limit = if code == 3 { AT_ONCE } else { WAIT_TIMEOUT };
    ensure!(took < limit, "it took {took:?}");
    if expected == "3!" {
        let status = cluster_status(cluster)?;
        let requests = status["requests"].as_array().context("no requests")?;
        let has_ended = |it: &Value| it["step"] == "done" || it["step"] == "failed";
        ensure!(requests.iter().all(has_ended), "left open: {requests:?}");
    }
    Ok(())
}

fn run_table(name: &str, down: usize, is_silent: bool) -> Result<()> {
    let mut cluster = ClusterBuilder::standard(name).start()?;
    cluster.enable_backups()?;
    cluster.wait_healthy()?;
    let settings = cluster.ctl(&["settings", "show", "-o", "yaml"])?;
    fs::write(cluster.folder.join("settings.yaml"), settings)?;
    write_private(&cluster.folder.join("token"), config::TOKEN)?;
    if is_silent {
        cluster.members[down].cut(&Cut::All)?;
    }
    cluster.members[down].kill_host()?;
    cluster.wait_streaming(1, WAIT_TIMEOUT)?;
    // The reload then restarts both daemons, so that no leader has a report of the third member.
    for member in 0..3 {
        cluster.edit_config(
            member,
            "[postgres.parameters]",
            "[postgres.parameters]\nwork_mem = \"17MB\"",
        )?;
    }

    let mut failures = Vec::new();
    for (expected, line) in rows().filter(|(expected, _)| *expected != "-") {
        if let Err(error) = run_row(&cluster, down, expected, line) {
            failures.push(format!("{expected} {line}: {error:#}"));
        }
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));

    let primary = cluster.wait_primary(WAIT_TIMEOUT)?;
    let body = format!(r#"{{"candidate": "{}"}}"#, cluster.members[down].name);
    let reply = cluster.send(primary, "POST", "/failover", &body)?;
    ensure!(reply.status == 412, "{reply:?}");

    // The member catches up with what it has missed.
    cluster.members[down].heal()?;
    cluster.members[down].start()?;
    for member in [primary, down] {
        wait_sql(&cluster, member, "SHOW max_connections", "150")?;
        wait_sql(&cluster, member, "SHOW work_mem", "17MB")?;
    }
    cluster.members[3 - primary - down].terminate_daemon()?;
    cluster.start_all()?;
    cluster.finish()
}

#[test]
fn commands_work_while_the_first_endpoint_is_silent() -> Result<()> {
    run_table("down-silent", 0, true)
}

#[test]
fn commands_work_while_the_last_endpoint_refuses_connections() -> Result<()> {
    run_table("down-refusing", 2, false)
}

#[test]
fn after_a_shutdown_of_all_hosts_the_standbys_wait_for_the_last_primary() -> Result<()> {
    let mut cluster = ClusterBuilder::new("all-down").start()?;
    let primary = cluster.wait_primary(WAIT_TIMEOUT)?;
    let standbys = [(primary + 1) % 3, (primary + 2) % 3];
    for member in standbys.into_iter().chain([primary]) {
        if member == primary {
            cluster.sql(primary, "CREATE TABLE t AS SELECT 'only here' AS note")?;
        }
        let file = cluster.members[member].config_file();
        cluster.ctl(&[
            "local",
            "leave",
            "--yes",
            "--config",
            &file.to_string_lossy(),
        ])?;
    }
    for member in &mut cluster.members {
        member.kill_host()?;
    }
    for member in standbys {
        cluster.members[member].start()?;
    }
    eventually("the reason for the wait", || {
        let status = cluster_status(&cluster)?.to_string();
        ensure!(status.contains("missing-members"), "{status}");
        Ok(())
    })?;
    cluster.start_all()?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    wait_sql(&cluster, primary, "SELECT note FROM t", "only here")?;
    cluster.finish()
}
