//! A promotion may take any time while it makes progress.

use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_tests::faults::volumes::Volume;
use cluster_tests::{ClusterBuilder, WAIT_TIMEOUT, holds_for};

/// Longer than the lease plus the time that a promotion may go without progress.
const SLOW_FOR: Duration = Duration::from_secs(45);

const CREATE_TABLES: &str = "DO $$ BEGIN FOR i IN 1..400 LOOP \
    EXECUTE format('CREATE UNLOGGED TABLE u%s (id int PRIMARY KEY, v text)', i); END LOOP; END $$";

/// The end of recovery resets each unlogged table and syncs its files.
#[test]
fn a_promotion_that_resets_many_unlogged_tables_is_not_killed() -> Result<()> {
    let mut cluster = ClusterBuilder::new("slow-promotion")
        .volumes()
        .members(2, 1)
        .start()?;
    let old = cluster.wait_synchronous(1, 1, WAIT_TIMEOUT)?;
    let new = 1 - old;
    cluster.sql(old, CREATE_TABLES)?;
    cluster.sql(old, "CHECKPOINT")?;
    cluster.wait_replayed(old, WAIT_TIMEOUT)?;
    cluster.sql(new, "CHECKPOINT")?;
    cluster.members[new].throttle_volume(Volume::Data, Some(100_000))?;
    let postmaster = cluster.members[new].postmaster_pid()?;

    cluster.members[old].kill_host()?;
    let is_slow = holds_for("the promotion continues", SLOW_FOR, || {
        let is_same = cluster.members[new].postmaster_pid().ok() == Some(postmaster);
        let primaries = cluster.primaries();
        (is_same && primaries.is_empty())
            .then_some(())
            .ok_or_else(|| format!("same server: {is_same}, primaries: {primaries:?}"))
    });
    cluster.members[new].throttle_volume(Volume::Data, None)?;
    is_slow?;
    ensure!(cluster.wait_primary(2 * WAIT_TIMEOUT)? == new);
    ensure!(cluster.members[new].postmaster_pid()? == postmaster);
    cluster.sql(new, "INSERT INTO u1 VALUES (1)")?;
    cluster.finish()
}
