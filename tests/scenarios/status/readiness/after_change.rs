//! A script that asks for the status as soon as a new primary has committed gets the new state.

use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster_tests::clients::writer::clock;
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT};
use serde_json::Value;

/// Runs `change`, and returns the summary of every other member at the new primary's first commit.
fn summaries_after(
    cluster: &mut Cluster,
    old: usize,
    writer: u32,
    change: impl FnOnce(&mut Cluster) -> Result<()>,
) -> Result<Vec<Value>> {
    let mut options = cluster.writer_options(1);
    options.servers.remove(old);
    options.retry_delay = Duration::from_millis(10);
    options.first = writer;
    let writers = cluster.writers(&options);
    change(cluster)?;
    // `wait_until` backs off for longer than the members need to catch up.
    let deadline = clock() + WAIT_TIMEOUT;
    while writers.count() == 0 {
        ensure!(clock() < deadline, "no new primary commits");
        std::thread::sleep(Duration::from_millis(1));
    }
    let mut commands = Vec::new();
    for offset in [1, 2] {
        let endpoint = cluster.members[(old + offset) % 3].grpc();
        let mut command =
            cluster.ctl_command(&["--endpoints", &endpoint, "status", "-o", "json"])?;
        commands.push(command.stdout(Stdio::piped()).spawn()?);
    }
    writers.stop();
    let outputs = commands.into_iter().map(|command| {
        let status: Value = serde_json::from_slice(&command.wait_with_output()?.stdout)?;
        Ok(status["summary"].clone())
    });
    outputs.collect()
}

#[test]
fn the_first_status_shows_the_new_primary_and_the_lost_one() -> Result<()> {
    let mut cluster = ClusterBuilder::new("after-change").start()?;
    cluster.make_table()?;
    for round in 0..3 {
        let old = cluster.wait_replicating(WAIT_TIMEOUT)?;
        let lost = cluster.members[old].name.clone();
        let kill = |cluster: &mut Cluster| cluster.members[old].kill_host();
        for summary in summaries_after(&mut cluster, old, round, kill)? {
            ensure!(summary["verdict"] == "degraded", "{summary:#}");
            let problems = summary["problems"].as_array().context("problems")?;
            let is_lost = |it: &Value| it["code"] == "daemon" && it["member"] == *lost;
            ensure!(problems.iter().any(is_lost), "{summary:#}");
        }
        cluster.members[old].start()?;
    }
    for round in 3..6 {
        let old = cluster.wait_replicating(WAIT_TIMEOUT)?;
        let switch = |cluster: &mut Cluster| cluster.ctl(&["switchover", "--yes"]).map(drop);
        for summary in summaries_after(&mut cluster, old, round, switch)? {
            let verdict = summary["verdict"].as_str();
            ensure!(
                matches!(verdict, Some("healthy" | "degraded")),
                "{summary:#}"
            );
        }
    }
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.finish()
}
