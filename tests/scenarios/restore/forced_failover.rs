//! A forced failover keeps the commits that only the archive has.

use anyhow::{Result, ensure};
use cluster_tests::{ClusterBuilder, WAIT_TIMEOUT, wait_until};

use super::{ROWS, Site};

#[test]
fn the_target_fetches_archived_wal_before_it_is_promoted() -> Result<()> {
    let mut site = Site::start(ClusterBuilder::new("archived-commit").repository())?;
    site.0.ctl(&["backup", "create"])?;
    site.insert(1)?;
    let primary = site.0.wait_replicating(WAIT_TIMEOUT)?;
    let [other, target] = [(primary + 1) % 3, (primary + 2) % 3];
    let leave = |member: usize| {
        let endpoint = site.0.members[member].grpc();
        site.0
            .ctl(&["--endpoints", &endpoint, "local", "leave", "--yes"])
    };
    leave(other)?;
    leave(target)?;
    site.insert(2)?;
    site.0.wait_archived()?;
    leave(primary)?;

    for member in [primary, other, target] {
        site.0.members[member].kill_host()?;
    }
    for member in [other, target] {
        site.0.members[member].start()?;
    }
    let name = site.0.members[target].name.clone();
    wait_until("the forced failover", WAIT_TIMEOUT, || {
        let forced = site.0.ctl(&["failover", "--to", &name, "--yes"]);
        forced.map_err(|it| format!("{it:#}"))
    })?;
    ensure!(site.0.wait_streaming(1, WAIT_TIMEOUT)? == target);
    site.insert(3)?;
    ensure!(site.sql(ROWS)? == "1,2,3");

    site.0.members[primary].start()?;
    site.0.wait_replicating(WAIT_TIMEOUT)?;
    site.0.finish()
}
