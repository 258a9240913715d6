//! Named tokens and roles on a real cluster that requires the viewer role.

use anyhow::{Context, Result, ensure};
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, wait_until};

const OPEN: &str = "[security]\n";
const CLOSED: &str = "[security]\nrequire_viewer = true\n";

/// Changes the setting, and waits until every member gives an anonymous read this status.
fn set_require_viewer(cluster: &Cluster, value: &str, status: u16) -> Result<()> {
    cluster.ctl(&[
        "settings",
        "set",
        "--yes",
        &format!("security.require_viewer={value}"),
    ])?;
    (0..cluster.members.len()).try_for_each(|member| {
        wait_until("the setting is in force", WAIT_TIMEOUT, || {
            match cluster.get(member, "/cluster").map(|reply| reply.status) {
                Ok(found) if found == status => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
    })
}

/// Runs `clusterctl` with this token, and returns its exit code and its output.
fn run(cluster: &Cluster, token: &str, arguments: &[&str]) -> Result<(Option<i32>, String)> {
    let mut command = cluster.ctl_command(arguments)?;
    command.env("CLUSTERCTL_TOKEN", token);
    let output = command.output().context("run clusterctl")?;
    let text = [output.stdout, output.stderr].concat();
    let text = String::from_utf8_lossy(&text).into_owned();
    Ok((output.status.code(), text))
}

/// Repeats the command until it ends with this exit code, and returns its output.
fn wait_exit(cluster: &Cluster, token: &str, arguments: &[&str], code: i32) -> Result<String> {
    let what = format!("exit code {code} of {arguments:?}");
    wait_until(&what, WAIT_TIMEOUT, || {
        match run(cluster, token, arguments) {
            Ok((found, text)) if found == Some(code) => Ok(text),
            other => Err(format!("{other:?}")),
        }
    })
}

fn only_an_admin_sees_secret_settings(cluster: &Cluster) -> Result<()> {
    const SHOW: [&str; 2] = ["settings", "show"];
    cluster.ctl(&["settings", "set", "parameters.app.jwt_secret=signing-key"])?;
    let token = cluster.ctl(&["token", "create", "reader", "--role", "viewer"])?;
    let shown = wait_exit(cluster, token.trim(), &SHOW, 0)?;
    ensure!(
        shown.contains("app.jwt_secret") && !shown.contains("signing-key"),
        "{shown}"
    );
    ensure!(cluster.ctl(&SHOW)?.contains("signing-key"));
    cluster.ctl(&["token", "revoke", "reader", "--yes"])?;
    cluster
        .ctl(&["settings", "set", "parameters.app.jwt_secret="])
        .map(drop)
}

fn named_token_has_its_role_across_a_failover_until_it_is_revoked(
    cluster: &mut Cluster,
) -> Result<()> {
    let lockout = cluster.ctl(&["settings", "set", "security.write_allowlist=192.0.2.0/24"]);
    ensure!(lockout.is_err_and(|error| format!("{error:#}").contains("lock you out")));
    only_an_admin_sees_secret_settings(cluster)?;
    set_require_viewer(cluster, "true", 401)?;
    let old = cluster.wait_primary(WAIT_TIMEOUT)?;
    wait_until("a healthy cluster", WAIT_TIMEOUT, || {
        let healthy = cluster.ctl(&["wait", "--healthy"]);
        healthy.map_err(|error| error.to_string())
    })?;
    ensure!(cluster.get(old, "/cluster")?.status == 401);
    for command in ["list", "events", "bundle"] {
        wait_exit(cluster, "", &[command], 6)?;
    }

    let token = cluster.ctl(&["token", "create", "ci", "--role", "operator"])?;
    let token = token
        .split_whitespace()
        .find(|word| word.starts_with("matriarch_"));
    let token = token.context("no token was printed")?;
    wait_exit(cluster, token, &["pause", "--yes"], 0)?;
    wait_exit(cluster, token, &["resume", "--yes"], 0)?;
    let history = wait_exit(cluster, token, &["history", "--verbose"], 0)?;
    ensure!(history.contains("token:ci via "), "{history}");
    let escalate = ["token", "create", "mine", "--role", "admin"];
    let refusal = wait_exit(cluster, token, &escalate, 6)?;
    ensure!(refusal.contains("has the role operator"), "{refusal}");

    cluster.members[old].kill_host()?;
    cluster.wait_other_primary(old, WAIT_TIMEOUT)?;
    let identity = wait_exit(cluster, token, &["access", "whoami"], 0)?;
    ensure!(identity.contains("token:ci (role: operator"), "{identity}");
    let listed = cluster.ctl(&["token", "list"])?;
    ensure!(listed.contains("operator") && !listed.contains(token));

    cluster.ctl(&["token", "revoke", "ci", "--yes"])?;
    let refusal = wait_exit(cluster, token, &["list"], 6)?;
    ensure!(refusal.contains("revoked"), "{refusal}");
    cluster.members[old].start()?;
    let first = wait_until("the first answer", WAIT_TIMEOUT, || {
        cluster
            .get(old, "/cluster")
            .map_err(|error| error.to_string())
    })?;
    ensure!(
        first.status == 401,
        "the setting was not in force at the start"
    );
    cluster.wait_healthy()?;
    set_require_viewer(cluster, "", 200)
}
step!(named_token_has_its_role_across_a_failover_until_it_is_revoked);

#[test]
fn a_cluster_forms_although_it_requires_the_viewer_role() -> Result<()> {
    let mut cluster = ClusterBuilder::new("viewer").members(2, 1).make()?;
    (0..3).try_for_each(|member| cluster.edit_config(member, OPEN, CLOSED))?;
    cluster.start_all()?;
    let primary = cluster.wait_primary(WAIT_TIMEOUT)?;
    ensure!(cluster.get(primary, "/cluster")?.status == 401);
    cluster.finish()
}
