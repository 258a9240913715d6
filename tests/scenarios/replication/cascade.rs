//! Cascading replication with the `replicatefrom` tag.

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, WAIT_TIMEOUT, wait_until};

/// Waits until `standby` streams from `member`.
fn wait_streams(cluster: &Cluster, standby: usize, member: usize) -> Result<()> {
    let name = &cluster.members[standby].name;
    let ask = format!(
        "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming' AND application_name LIKE '{name}~%'"
    );
    let what = format!("{name} streams from {}", cluster.members[member].name);
    wait_until(&what, 2 * WAIT_TIMEOUT, || {
        match cluster.sql(member, &ask) {
            Ok(found) if found == ["1"] => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
}

fn cascading_standby_uses_tagged_upstream_or_falls_back(cluster: &mut Cluster) -> Result<()> {
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let (middle, last) = ((primary + 1) % 3, (primary + 2) % 3);
    let names: Vec<String> = cluster.members.iter().map(|it| it.name.clone()).collect();
    let from = |member: usize| format!("replicatefrom={}", names[member]);
    let set = |member: usize, what: &str| {
        cluster.ctl(&["settings", "set", "--member", &names[member], what, "--yes"])
    };
    set(last, &from(middle))?;
    wait_streams(cluster, last, middle)?;
    let looped = set(middle, &from(last)).expect_err("neither would get any WAL");
    ensure!(
        format!("{looped:#}").contains("replication cycle"),
        "{looped:#}"
    );
    cluster.sql(primary, "CREATE TABLE t AS SELECT 42 AS answer")?;
    let has_row = |cluster: &Cluster| {
        wait_until(
            "the row on the cascaded standby",
            WAIT_TIMEOUT,
            || match cluster.sql(last, "SELECT answer FROM t") {
                Ok(found) if found == ["42"] => Ok(()),
                other => Err(format!("{other:?}")),
            },
        )
    };
    has_row(cluster)?;

    cluster.members[middle].kill_host()?;
    wait_streams(cluster, last, primary)?;
    cluster.members[middle].start()?;
    cluster.wait_replicating(2 * WAIT_TIMEOUT)?;

    // Whichever standby is promoted, the other follows it and nothing is lost.
    cluster.members[primary].kill_host()?;
    let new = cluster.wait_other_primary(primary, WAIT_TIMEOUT)?;
    let other = if new == middle { last } else { middle };
    wait_streams(cluster, other, new)?;
    has_row(cluster)?;
    cluster.members[primary].start()?;
    cluster.wait_replicating(2 * WAIT_TIMEOUT)?;
    Ok(())
}
step!(cascading_standby_uses_tagged_upstream_or_falls_back);
