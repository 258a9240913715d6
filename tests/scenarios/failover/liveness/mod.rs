//! Deadlines, retries, pause and rolled-back disks.

mod deadlines;
mod pause;
mod rollback;
mod slow_promotion;

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, WAIT_TIMEOUT, wait_until};

/// Waits until `clusterctl status` contains `text`, and checks that it does not report `all-well`.
fn wait_status(cluster: &Cluster, text: &str) -> Result<()> {
    wait_until(text, WAIT_TIMEOUT, || match cluster.status() {
        Ok(status) if status.contains(text) && !status.contains("all-well") => Ok(()),
        Ok(status) => Err(status),
        Err(error) => Err(error.to_string()),
    })
}

fn require_value(cluster: &Cluster, member: usize, query: &str, expected: &str) -> Result<()> {
    let found = cluster.sql(member, query)?;
    ensure!(
        found == [expected],
        "{query}: {found:?}, expected {expected}"
    );
    Ok(())
}
