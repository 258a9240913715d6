//! `stop` and `start` at the active and at the passive site of a pair.

use anyhow::{Context, Result, ensure};
use cluster_tests::{Cluster, ClusterBuilder, Sites, WAIT_TIMEOUT, holds_for};

use crate::drill::LEASE;
use crate::hosts::{eventually, wait_sql, wait_status};

const STOP: [&str; 2] = ["stop", "--yes"];
const START: [&str; 3] = ["start", "--timeout", "2min"];
const ROWS: &str = "SELECT count(*) FROM t";

/// Cuts the power of a stopped site, and boots its hosts.
fn power_cycle(site: &mut Cluster) -> Result<()> {
    for member in &mut site.members {
        member.kill_host()?;
    }
    for member in &mut site.members {
        member.start()?;
    }
    wait_status(site, "stopped on purpose", true)?;
    for member in 0..site.members.len() {
        ensure!(site.sql(member, "SELECT 1").is_err(), "a server runs");
    }
    Ok(())
}

fn insert_rows(active: &Cluster, count: u32) -> Result<()> {
    let primary = active.wait_replicating(WAIT_TIMEOUT)?;
    let insert = format!("INSERT INTO t SELECT generate_series(1, {count})");
    active.sql(primary, &insert).map(drop)
}

fn pair_with_table(first: ClusterBuilder, second: ClusterBuilder) -> Result<Sites> {
    let sites = Sites::paired(first, second)?;
    let primary = sites.first.wait_replicating(WAIT_TIMEOUT)?;
    sites.first.sql(primary, "CREATE TABLE t (n int)")?;
    Ok(sites)
}

#[test]
fn the_passive_site_gets_all_wal_of_a_stopped_site_and_stays_passive() -> Result<()> {
    let passive = ClusterBuilder::new("rests-b").members(1, 0);
    let mut sites = pair_with_table(ClusterBuilder::new("rests-a"), passive)?;
    let incarnation = sites.incarnations()?.pop();
    insert_rows(&sites.first, 1000)?;
    sites.first.ctl(&STOP).context("stop the active site")?;
    wait_sql(&sites.second, 0, ROWS, "1000")?;
    holds_for("the passive site stays passive", 3 * LEASE, || match sites
        .second
        .sql(0, "SELECT pg_is_in_recovery()")
    {
        Ok(rows) if rows == ["t"] => Ok(()),
        other => Err(format!("{other:?}")),
    })?;

    sites.second.ctl(&STOP).context("stop the passive site")?;
    power_cycle(&mut sites.first)?;
    power_cycle(&mut sites.second)?;
    // The passive site answers the active one even while it is stopped.
    sites.first.ctl(&START).context("start the active site")?;
    insert_rows(&sites.first, 1)?;
    sites.second.ctl(&START).context("start the passive site")?;
    Sites::wait_switchable(&sites.first, &sites.second)?;
    wait_sql(&sites.second, 0, ROWS, "1001")?;
    ensure!(
        sites.incarnations()?.pop() == incarnation,
        "the passive site was cloned or rewound"
    );
    sites.finish()
}

#[test]
fn a_stopped_passive_site_does_not_take_over_and_catches_up_after_its_start() -> Result<()> {
    let active = ClusterBuilder::new("pauses-a").members(1, 0);
    let mut sites = pair_with_table(active, ClusterBuilder::new("pauses-b"))?;
    let incarnations = sites.incarnations()?;
    sites.second.ctl(&STOP).context("stop the passive site")?;
    power_cycle(&mut sites.second)?;

    // Only the slot keeps these segments through the checkpoints.
    for _ in 0..3 {
        insert_rows(&sites.first, 1000)?;
        sites.first.sql(0, "SELECT pg_switch_wal()")?;
        sites.first.sql(0, "CHECKPOINT")?;
    }
    eventually("a switchover is refused because of the stop", || {
        let plan = sites.first.ctl(&["site", "switchover", "--dry-run"]);
        let plan = plan.map_err(|error| format!("{error:#}"));
        ensure!(
            plan.as_ref().is_err_and(|it| it.contains("it is stopped")),
            "{plan:?}"
        );
        Ok(())
    })?;
    let promoted = sites.second.ctl(&["promote-cluster", "--yes"]);
    ensure!(promoted.is_err(), "a stopped site was promoted");

    sites.second.ctl(&START).context("start the passive site")?;
    Sites::wait_switchable(&sites.first, &sites.second)?;
    insert_rows(&sites.first, 1)?;
    for member in 0..sites.second.members.len() {
        wait_sql(&sites.second, member, ROWS, "3001")?;
    }
    ensure!(
        sites.incarnations()? == incarnations,
        "a member was cloned or rewound"
    );
    sites.finish()
}
