//! Measures how much acknowledged data is lost when all hosts fail and only the repository remains.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_tests::clients::writer::clock;
use cluster_tests::{Cluster, WAIT_TIMEOUT, wait_until};

/// The guaranteed maximum loss with an interval of 250 ms.
const LAG: Duration = Duration::from_secs(1);
/// Long enough that archiving only whole segments would lose much more.
const WRITES: Duration = Duration::from_secs(4);
const ROUNDS: u32 = 3;

fn wal_streaming_loses_under_a_second_when_all_hosts_fail(cluster: &mut Cluster) -> Result<()> {
    cluster.ctl(&["settings", "set", "backup_stream_interval=250ms", "--yes"])?;
    cluster.wait_healthy()?;
    cluster.ctl(&["backup", "create"])?;
    let mut lost = Vec::new();
    for round in 1..=ROUNDS {
        lost.push(lose_all(cluster, round)?);
        cluster.start_all()?;
        cluster.wait_replicating(WAIT_TIMEOUT)?;
    }
    println!("acknowledged before the loss, and not in the repository: {lost:?}");
    ensure!(lost.iter().all(|it| *it < LAG), "{lost:?}");
    Ok(())
}
step!(wal_streaming_loses_under_a_second_when_all_hosts_fail);

/// Kills all hosts. Returns how long before that the oldest row missing from a restore was
/// acknowledged.
fn lose_all(cluster: &mut Cluster, round: u32) -> Result<Duration> {
    let writers = cluster.start_writers(4)?;
    cluster.wait_archived()?;
    let begun = clock();
    wait_until("writes for a while", WAIT_TIMEOUT, || {
        match clock() - begun {
            passed if passed > WRITES => Ok(()),
            passed => Err(format!("{passed:?}")),
        }
    })?;
    let lost_at = clock();
    let mut members = cluster.members.iter_mut();
    members.try_for_each(|member| member.kill_host())?;
    let history = writers.stop();
    let copy = cluster.restore(&format!("round-{round}"), &["--latest"])?;
    let held = copy.sql("SELECT writer || ' ' || number FROM written")?;
    copy.remove()?;
    let held: BTreeSet<String> = held.into_iter().collect();
    let rows = history.rows.iter();
    let gone = rows.filter(|row| !held.contains(&format!("{} {}", row.writer, row.number)));
    let first = gone.map(|row| row.acknowledged).min();
    println!(
        "round {round}: {} rows acknowledged, {} held",
        history.rows.len(),
        held.len()
    );
    Ok(first.map_or(Duration::ZERO, |at| lost_at.saturating_sub(at)))
}
