//! A logical slot survives a site switchover, and is reported as lost after a forced promotion.

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, ClusterBuilder, Sites, WAIT_TIMEOUT, wait_until};

const CHANGES: &str = "SELECT data FROM pg_logical_slot_get_changes('cdc', NULL, NULL)";
const COPIES: &str = "SELECT slot_name::text FROM pg_replication_slots \
                      WHERE synced AND NOT temporary AND invalidation_reason IS NULL";

fn site(name: &str) -> ClusterBuilder {
    ClusterBuilder::new(name)
        .major(17)
        .setting("parameters = { wal_level = \"logical\" }")
}

fn pair_with_slot(first: ClusterBuilder, second: ClusterBuilder) -> Result<Sites> {
    with_slot(Sites::paired(first.members(1, 0), second)?)
}

fn with_slot(sites: Sites) -> Result<Sites> {
    sites.first.sql(0, "CREATE TABLE t (n int)")?;
    let slot = "slots.cdc=logical postgres test_decoding";
    for site in [&sites.first, &sites.second] {
        site.ctl(&["settings", "set", slot, "--yes"])?;
    }
    Ok(sites)
}

/// Consumes changes until the standby leader has a usable copy. Returns that member.
fn synchronize(active: &Cluster, passive: &Cluster) -> Result<usize> {
    let primary = active.wait_primary(WAIT_TIMEOUT)?;
    let leader = Sites::wait_standby_leader(passive, WAIT_TIMEOUT)?;
    let poll = || -> Result<()> {
        for statement in ["INSERT INTO t VALUES (0)", "CHECKPOINT", CHANGES] {
            active.sql(primary, statement)?;
        }
        ensure!(passive.sql(leader, COPIES)? == ["cdc"], "no copy");
        Ok(())
    };
    // PostgreSQL's worker waits a minute after an error.
    wait_until("a synchronized slot", 4 * WAIT_TIMEOUT, || {
        poll().map_err(|error| format!("{error:#}"))
    })?;
    Ok(leader)
}

#[test]
fn a_lagging_consumer_continues_after_a_switch_there_and_back() -> Result<()> {
    let sites = pair_with_slot(site("cdc-a"), site("cdc-b").members(2, 1))?;
    let (first, second) = (&sites.first, &sites.second);
    for (from, to, row) in [(first, second, 10), (second, first, 20)] {
        let leader = synchronize(from, to)?;
        let primary = from.wait_primary(WAIT_TIMEOUT)?;
        from.sql(primary, &format!("INSERT INTO t VALUES ({row})"))?;
        Sites::wait_switchable(from, to)?;
        from.ctl(&["site", "switchover", "--yes"])?;
        let promoted = to.wait_primary(WAIT_TIMEOUT)?;
        ensure!(promoted == leader, "a member without the slot was promoted");
        to.sql(promoted, &format!("INSERT INTO t VALUES ({row} + 1)"))?;
        let changes = to.sql(promoted, CHANGES)?;
        for row in [row, row + 1] {
            let is_read = changes.iter().any(|it| it.ends_with(&format!(":{row}")));
            ensure!(is_read, "row {row} was skipped: {changes:?}");
        }
    }
    sites.remove()
}

#[test]
fn a_forced_promotion_drops_a_slot_whose_consumer_may_be_ahead() -> Result<()> {
    let sites = pair_with_slot(site("ahead-a"), site("ahead-b").members(1, 0))?;
    promotion_drops_the_slot(sites)
}

#[test]
fn an_unpaired_standby_cluster_drops_that_slot_too() -> Result<()> {
    let [first, second] = ["unpaired-a", "unpaired-b"].map(|name| site(name).members(1, 0));
    let sites = Sites::start(first, second)?;
    // PostgreSQL synchronizes slots only to a standby that has a physical slot and can run queries.
    let login = "hba.12=host postgres replicator all scram-sha-256";
    let source = format!(
        "standby_cluster={} slot=second",
        Sites::address(&sites.first)
    );
    sites
        .first
        .ctl(&["settings", "set", "slots.second=physical", login])?;
    sites.second.ctl(&["settings", "set", &source, "--yes"])?;
    promotion_drops_the_slot(with_slot(sites)?)
}

fn promotion_drops_the_slot(mut sites: Sites) -> Result<()> {
    synchronize(&sites.first, &sites.second)?;
    sites.cut_link()?;
    sites.first.sql(0, "INSERT INTO t VALUES (1)")?;
    sites.first.sql(0, CHANGES)?;
    sites.first.members[0].kill_host()?;
    sites.second.ctl(&["promote-cluster", "--yes"])?;
    let answer = sites.second.sql(0, CHANGES);
    let answer = answer.map_err(|error| format!("{error:?}"));
    ensure!(answer.is_err(), "the consumer was not told: {answer:?}");
    ensure!(sites.second.sql(0, COPIES)?.is_empty(), "the slot was kept");
    sites.remove()
}

#[test]
fn an_undeclared_slot_follows_a_site_switchover_there_and_back() -> Result<()> {
    let [first, second] = ["own-a", "own-b"].map(|name| site(name).members(1, 0));
    let sites = Sites::paired(first, second)?;
    let (first, second) = (&sites.first, &sites.second);
    first.sql(0, "CREATE TABLE t (n int)")?;
    Sites::wait_switchable(first, second)?;
    // The switchover itself waits for the copy.
    first.sql(
        0,
        "SELECT pg_create_logical_replication_slot('cdc', 'test_decoding')",
    )?;
    for (from, to, row) in [(first, second, 10), (second, first, 20)] {
        from.sql(0, &format!("INSERT INTO t VALUES ({row})"))?;
        from.ctl(&["site", "switchover", "--yes"])?;
        let changes = to.sql(to.wait_primary(WAIT_TIMEOUT)?, CHANGES)?;
        let is_read = changes.iter().any(|it| it.ends_with(&format!(":{row}")));
        ensure!(is_read, "row {row} was skipped: {changes:?}");
        Sites::wait_switchable(to, from)?;
    }
    sites.remove()
}
