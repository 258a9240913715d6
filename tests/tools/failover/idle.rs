//! Measures the CPU and memory usage of an idle daemon and guard, excluding PostgreSQL.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Result;
use cluster_tests::clients::writer::clock;
use cluster_tests::measure::usage;
use cluster_tests::measure::usage::ResourceUsage;
use cluster_tests::{Cluster, WAIT_TIMEOUT};

/// Returns a summary line with each member's CPU share and memory.
pub fn measure(cluster: &Cluster, time: Duration) -> Result<String> {
    cluster.wait_healthy(WAIT_TIMEOUT)?;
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
