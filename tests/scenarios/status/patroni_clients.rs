//! Patroni's clients against a real cluster: every check of `check_patroni`, and `/config`.

use anyhow::{Context, Result, ensure};
use cluster_tests::{Cluster, WAIT_TIMEOUT, orphans, programs, wait_until};
use serde_json::{Value, json};

/// Exit codes of a Nagios plugin.
const OK: i32 = 0;
const CRITICAL: i32 = 2;
const UNKNOWN: i32 = 3;

/// Waits until a check against `member` exits with `expected`.
fn check(cluster: &Cluster, member: usize, arguments: &str, expected: i32) -> Result<()> {
    check_with(cluster, member, "", arguments, expected)
}

/// Like [`check`], with `login` before the host in the URL.
fn check_with(
    cluster: &Cluster,
    member: usize,
    login: &str,
    arguments: &str,
    expected: i32,
) -> Result<()> {
    let program = programs::check_patroni()?;
    let endpoint = format!("https://{login}{}", cluster.members[member].http());
    let authority = cluster.authority().context("the cluster has no CA")?;
    let what = format!("exit code {expected} from {arguments} on member {member}");
    wait_until(&what, WAIT_TIMEOUT, || {
        let mut command = cluster.clients.command(&program);
        command
            .env("no_proxy", "*")
            .args(["--timeout", "20", "-e", endpoint.as_str()])
            .arg("--ca_file")
            .arg(authority)
            .args(arguments.split(' '));
        match orphans::output(&mut command) {
            Ok(output) if output.status.code() == Some(expected) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
}

/// Sends a request that must return `status`, and returns the JSON body.
fn send(cluster: &Cluster, member: usize, route: &str, body: &Value, status: u16) -> Result<Value> {
    let (method, path) = route.split_once(' ').unwrap_or(("PATCH", route));
    let reply = cluster.send(member, method, path, &body.to_string())?;
    ensure!(reply.status == status, "{route} {body}: {reply:?}");
    Ok(reply.json())
}

fn check_patroni_is_right_in_both_directions_and_patch_takes_patronis_keys(
    cluster: &mut Cluster,
) -> Result<()> {
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let standby = (primary + 1) % 3;
    let other = (primary + 2) % 3;
    healthy_cluster(cluster, primary, standby)?;
    changes(cluster, primary)?;
    let first = cluster.get(primary, "/patroni")?.json()["timeline"].clone();
    let timeline = format!("node_tl_has_changed --timeline {first}");
    check(cluster, standby, &timeline, OK)?;

    // The pause prevents a failover, so the cluster stays without a leader.
    let paused = send(cluster, standby, "/config", &json!({"pause": true}), 200)?;
    ensure!(paused["pause"] == true, "{paused}");
    check(cluster, standby, "cluster_is_in_maintenance", CRITICAL)?;
    cluster.members[primary].kill_host()?;
    check(cluster, primary, "node_is_alive", UNKNOWN)?;
    check(cluster, standby, "cluster_has_leader", CRITICAL)?;
    let count = "cluster_node_count --healthy-critical 3:";
    check(cluster, standby, count, CRITICAL)?;

    // This is how patronictl resumes. The lost member may have been the Raft leader.
    wait_until("the resume", WAIT_TIMEOUT, || {
        send(cluster, other, "/config", &json!({"pause": null}), 200)
            .map_err(|error| format!("{error:#}"))
    })?;
    let promoted = cluster.wait_other_primary(primary, WAIT_TIMEOUT)?;
    check(cluster, promoted, "cluster_has_leader", OK)?;
    check(cluster, promoted, "cluster_has_replica -c 1:", OK)?;
    check(cluster, promoted, "cluster_has_replica -c 2:", CRITICAL)?;
    check(cluster, promoted, &timeline, CRITICAL)?;
    Ok(())
}
step!(check_patroni_is_right_in_both_directions_and_patch_takes_patronis_keys);

fn healthy_cluster(cluster: &Cluster, primary: usize, standby: usize) -> Result<()> {
    let real = cluster.sql(primary, "SHOW server_version_num")?.concat();
    for member in [primary, standby] {
        let status = cluster.get(member, "/patroni")?.json();
        ensure!(status["server_version"] == real.parse::<u64>()?, "{status}");
        ensure!(status["clusterd"]["version"].is_string(), "{status}");
        let metrics = cluster.get(member, "/metrics")?.body;
        let is_version = |line: &str| {
            line.starts_with("patroni_postgres_server_version{") && line.ends_with(&real)
        };
        ensure!(metrics.lines().any(is_version), "{metrics}");
    }
    for (member, arguments, expected) in [
        (
            standby,
            "cluster_node_count -c 3:3 --healthy-critical 3:",
            OK,
        ),
        (standby, "cluster_has_leader", OK),
        (standby, "cluster_has_replica -c 2: --sync-critical 1:", OK),
        (standby, "cluster_is_in_maintenance", OK),
        (standby, "cluster_has_scheduled_action", OK),
        (primary, "node_is_primary", OK),
        (standby, "node_is_primary", CRITICAL),
        (primary, "node_is_leader", OK),
        (standby, "node_is_leader", CRITICAL),
        (standby, "node_is_replica --max-lag 16MB", OK),
        (primary, "node_is_replica", CRITICAL),
        (primary, "node_is_pending_restart", OK),
        (primary, "node_patroni_version --patroni-version 4.1.0", OK),
        (
            primary,
            "node_patroni_version --patroni-version 3.0.2",
            CRITICAL,
        ),
        (primary, "node_is_alive", OK),
    ] {
        check(cluster, member, arguments, expected)?;
    }
    Ok(())
}

fn changes(cluster: &Cluster, primary: usize) -> Result<()> {
    let restart = json!({"schedule": "2999-01-01T00:00:00+00:00"});
    send(cluster, primary, "POST /restart", &restart, 202)?;
    check(cluster, primary, "cluster_has_scheduled_action", CRITICAL)?;
    send(cluster, primary, "DELETE /restart", &json!({}), 200)?;

    let state_file = cluster.members[primary].log().with_extension("hash");
    let changed = format!("cluster_config_has_changed -s {}", state_file.display());
    check(cluster, primary, &changed, UNKNOWN)?;
    let token = cluster.ctl(&["token", "create", "nagios", "--role", "viewer"])?;
    let login = format!(
        "nagios:{}@",
        token
            .split_whitespace()
            .find(|it| it.starts_with("matriarch_"))
            .context("no token")?
    );
    // The first run has no hash to compare with. It saves one.
    check_with(
        cluster,
        primary,
        &login,
        &format!("{changed} --save"),
        CRITICAL,
    )?;
    let shown = cluster.read(primary, "/config")?.json();
    send(cluster, primary, "PUT /config", &shown, 200)?;
    let typo = json!({"pause": true, "synchronous_mode": false, "loop_wiat": 5});
    send(cluster, primary, "/config", &typo, 400)?;
    check_with(cluster, primary, &login, &changed, OK)?;

    let usual = json!({
        "loop_wait": 5,
        "synchronous_mode": "quorum",
        "maximum_lag_on_failover": 2_097_152,
        "postgresql": {"parameters": {"max_files_per_process": 900, "hot_standby": "on"}},
    });
    let reply = send(cluster, primary, "/config", &usual, 200)?;
    let warnings = reply["warnings"].to_string();
    ensure!(warnings.contains("loop_wait: ignored"), "{reply}");
    ensure!(reply["maximum_lag_on_failover"] == "2MB", "{reply}");
    wait_until(
        "the warning in the log",
        WAIT_TIMEOUT,
        || match std::fs::read_to_string(cluster.members[primary].log()) {
            Ok(log) if log.contains("loop_wait: ignored") => Ok(()),
            other => Err(format!("{:?}", other.err())),
        },
    )?;
    check_with(cluster, primary, &login, &changed, CRITICAL)?;
    check(cluster, primary, "node_is_pending_restart", CRITICAL)
}
