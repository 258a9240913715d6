//! Measures the CPU and memory usage of idle members.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_tests::clients::writer::clock;
use cluster_tests::measure::usage;
use cluster_tests::measure::usage::ResourceUsage;
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT};

/// Keeps the work that follows a start and a backup out of a comparison.
const WARM_UP: Duration = Duration::from_secs(20);

/// Returns a summary line with each member's CPU share and memory, excluding PostgreSQL.
pub fn measure(cluster: &Cluster, time: Duration) -> Result<String> {
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    let before = costs(cluster)?;
    let from = clock();
    std::thread::sleep(time);
    let after = costs(cluster)?;
    let span = clock() - from;
    let mut shares = Vec::new();
    for (name, usage) in &after {
        let spent = usage
            .cpu_time
            .saturating_sub(before.get(name).copied().unwrap_or_default().cpu_time);
        shares.push(format!(
            "{name} {:.2} % of a core, {} MiB",
            100.0 * spent.as_secs_f64() / span.as_secs_f64(),
            usage.resident / (1024 * 1024)
        ));
    }
    Ok(format!(
        "Idle for {} s, clusterd and guard: {}.",
        span.as_secs(),
        shares.join("; ")
    ))
}

fn costs(cluster: &Cluster) -> Result<BTreeMap<String, ResourceUsage>> {
    let mut all = BTreeMap::new();
    for (index, member) in cluster.members.iter().enumerate() {
        let role = if cluster.primaries().contains(&index) {
            "primary"
        } else {
            "standby"
        };
        let sum = usage::of_host(&member.host, usage::DAEMON_PROCESSES)?;
        all.insert(format!("{} ({role})", member.name), sum);
    }
    Ok(all)
}

/// Runs a cluster of the binaries in `other` beside one of ours, so that both see the same machine
/// load, and returns a table of their CPU usage. It covers every process of a host.
pub fn compare(builder: ClusterBuilder, other: &Path, time: Duration) -> Result<String> {
    let ours = builder.repository();
    let theirs = ours.clone().programs(other.canonicalize()?);
    let clusters = [start_comparable(ours)?, start_comparable(theirs)?];
    std::thread::sleep(WARM_UP);
    let sample = || -> Result<Vec<_>> {
        clusters
            .iter()
            .map(|(cluster, primary)| cpu_seconds(cluster, *primary))
            .collect()
    };
    let before = sample()?;
    std::thread::sleep(time);
    let after = sample()?;
    let mut table = format!(
        "Idle for {} s, % of a core, including PostgreSQL:\n\n| Member | This build | Other build | Ratio |\n|---|--:|--:|--:|\n",
        time.as_secs()
    );
    for (row, name) in ["Primary", "Standby", "Mean"].iter().enumerate() {
        let [ours, theirs] =
            [0, 1].map(|side| 100.0 * (after[side][row] - before[side][row]) / time.as_secs_f64());
        table += &format!(
            "| {name} | {ours:.2} | {theirs:.2} | {:.2} |\n",
            ours / theirs
        );
    }
    for (mut cluster, primary) in clusters {
        ensure!(
            cluster.wait_replicating(WAIT_TIMEOUT)? == primary,
            "the primary changed during the measurement"
        );
        cluster.expect_error("");
        cluster.remove()?;
    }
    Ok(table)
}

/// Starts a cluster that has a backup, and returns it with its primary.
fn start_comparable(builder: ClusterBuilder) -> Result<(Cluster, usize)> {
    let cluster = builder.start()?;
    cluster.ctl(&["backup", "create"])?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    Ok((cluster, primary))
}

/// The CPU time so far of the primary, of an average standby and of an average member.
fn cpu_seconds(cluster: &Cluster, primary: usize) -> Result<[f64; 3]> {
    let mut times = Vec::new();
    for member in &cluster.members {
        times.push(usage::total_cpu_time(&member.host)?.as_secs_f64());
    }
    let (sum, count) = (times.iter().sum::<f64>(), times.len() as f64);
    Ok([
        times[primary],
        (sum - times[primary]) / (count - 1.0),
        sum / count,
    ])
}
