//! Oversized requests are refused, and the largest accepted ones do not stop a member from
//! catching up.

use anyhow::{Context as _, Result, ensure};
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, wait_until};

/// Together, the changes exceed the 4 MiB that one gRPC message can hold.
const CHANGES: usize = 36;
/// The most values of 4000 bytes that the settings can hold.
const PARAMETERS: usize = 31;

fn refusal(result: Result<String>) -> Result<String> {
    let error = result.err().context("the request was accepted")?;
    Ok(format!("{error:#}"))
}

/// Sets `count` parameters to values of 4000 bytes that start with `round`.
fn set_parameters(cluster: &Cluster, count: usize, round: usize) -> Result<String> {
    let value = format!("{:x<4000}", format!("round{round}"));
    let assignments: Vec<String> = (0..count)
        .map(|number| format!("parameters.app.p{number}={value}"))
        .collect();
    let reason = "r".repeat(900);
    let mut arguments = vec!["settings", "set", "--yes", "--reason", reason.as_str()];
    arguments.extend(assignments.iter().map(String::as_str));
    cluster.ctl(&arguments)
}

#[test]
fn long_requests_are_refused_and_an_absent_member_catches_up() -> Result<()> {
    let mut cluster = ClusterBuilder::new("limits").start()?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;

    let reason = "x".repeat(120_000);
    let error = refusal(cluster.ctl(&["pause", "--yes", "--reason", &reason]))?;
    ensure!(error.contains("longer than 1024 bytes"), "{error:.2000}");
    let body = format!(r#"{{"reason": "{}"}}"#, "x".repeat(2000));
    let reply = cluster.send(primary, "POST", "/drills", &body)?;
    ensure!(
        reply.status == 400 && reply.body.contains("reason: longer than 1024 bytes"),
        "{} {}",
        reply.status,
        reply.body
    );
    let error = refusal(set_parameters(&cluster, PARAMETERS + 5, 0))?;
    ensure!(error.contains("at most 131072"), "{error:.2000}");

    let absent = (primary + 1) % 3;
    cluster.members[absent].kill_host()?;
    for round in 0..CHANGES {
        // The absent member may have been the Raft leader.
        wait_until("the change is accepted", WAIT_TIMEOUT, || {
            set_parameters(&cluster, PARAMETERS, round).map_err(|error| format!("{error:#}"))
        })?;
    }
    cluster.members[absent].start()?;
    let last = format!("round{}x", CHANGES - 1);
    wait_until("the member catches up", 2 * WAIT_TIMEOUT, || match cluster
        .send(absent, "GET", "/config", "")
    {
        Ok(reply) if reply.body.contains(&last) => Ok(()),
        Ok(reply) => Err(format!("status {}, earlier settings", reply.status)),
        Err(error) => Err(format!("{error:#}")),
    })?;

    let history = cluster.ctl(&["history", "--limit", "0", "-o", "json"])?;
    let changes = history.matches("parameters.app.p0 ").count();
    ensure!(changes >= CHANGES, "{changes} changes are listed");
    cluster.ctl(&["settings", "history", "-o", "json"])?;
    cluster.finish()
}
