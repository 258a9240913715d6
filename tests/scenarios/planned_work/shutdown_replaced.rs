//! `stop` and `start` with a member that is replaced before the stop, or during it.

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT};

use crate::hosts::{eventually, wait_sql, wait_status};

const START: [&str; 3] = ["start", "--timeout", "2min"];
const ROWS: &str = "SELECT count(*) FROM t";

/// Empties the member's disk, and waits until its replacement votes.
fn replace(cluster: &mut Cluster, member: usize) -> Result<()> {
    let name = cluster.members[member].name.clone();
    cluster.members[member].wipe_disk()?;
    cluster.members[member].start()?;
    // This is refused while the others still consider the lost member their leader.
    eventually("the replacement is recorded", || {
        cluster.ctl(&["members", "replace", &name, "--yes"])
    })?;
    eventually("the replacement votes", || {
        let history = cluster.ctl(&["history", "-o", "tsv"])?;
        ensure!(
            history.contains(&format!("replaced\t{name}\t")),
            "{history}"
        );
        Ok(())
    })
}

/// Waits until `stop`, which can be repeated, names exactly these members as having the last WAL.
fn stop_with(cluster: &Cluster, members: &[usize]) -> Result<()> {
    let names = members.iter().map(|it| cluster.members[*it].name.as_str());
    let mut names: Vec<&str> = names.collect();
    names.sort_unstable();
    let expected = format!("The last WAL is on {}, and", names.join(", "));
    eventually(&expected, || {
        let report = cluster.ctl(&["stop", "--yes"])?;
        ensure!(report.contains(&expected), "{report}");
        Ok(())
    })
}

#[test]
fn a_member_that_was_replaced_before_the_stop_can_start_the_cluster() -> Result<()> {
    let mut cluster = ClusterBuilder::new("stop-replaced").start()?;
    let first = cluster.wait_replicating(WAIT_TIMEOUT)?;
    replace(&mut cluster, (first + 1) % 3)?;
    let first = cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.sql(first, "CREATE TABLE t AS SELECT generate_series(1, 1000)")?;
    stop_with(&cluster, &[0, 1, 2])?;

    // The majority that remains needs the vote of the replacement.
    cluster.members[first].kill_host()?;
    eventually("the start", || cluster.ctl(&START))?;
    let second = cluster.wait_streaming(1, WAIT_TIMEOUT)?;
    wait_sql(&cluster, second, ROWS, "1000")?;
    cluster.members[first].start()?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.finish()
}

#[test]
fn a_member_that_is_replaced_in_a_stopped_cluster_no_longer_has_the_last_wal() -> Result<()> {
    let mut cluster = ClusterBuilder::new("stopped-replace").start()?;
    let first = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let (other, keeper) = ((first + 1) % 3, (first + 2) % 3);
    cluster.sql(first, "CREATE TABLE t AS SELECT generate_series(1, 1000)")?;
    stop_with(&cluster, &[0, 1, 2])?;

    replace(&mut cluster, first)?;
    stop_with(&cluster, &[other, keeper])?;
    replace(&mut cluster, other)?;
    let warning = format!("the last WAL is only on {}", cluster.members[keeper].name);
    wait_status(&cluster, &warning, true)?;

    cluster.ctl(&START)?;
    ensure!(
        cluster.wait_replicating(2 * WAIT_TIMEOUT)? == keeper,
        "a member without data became primary"
    );
    for member in 0..3 {
        wait_sql(&cluster, member, ROWS, "1000")?;
    }
    cluster.finish()
}
