//! A paired site across a major upgrade of the active one.

use anyhow::{Context, Result, ensure};
use cluster_tests::{Cluster, Sites, WAIT_TIMEOUT, wait_until};

use super::handoff::{REFUSED, fails};
use super::history::{one_member, wait_rows};

/// Waits until the status has all these words, and blames no foreign database.
fn wait_status(site: &Cluster, words: &[&str]) -> Result<()> {
    wait_until(&format!("{words:?}"), WAIT_TIMEOUT, || {
        let shown = site.status().map_err(|error| format!("{error:#}"))?;
        let is_wrong = ["different database", "identifier differs", "reinit"];
        let is_wrong = is_wrong.iter().any(|text| shown.contains(text));
        if is_wrong || !words.iter().all(|text| shown.contains(text)) {
            return Err(shown);
        }
        Ok(())
    })
}

/// Upgrades `active`, and commits a row that `passive` does not receive.
fn upgrade(active: &Cluster, passive: &Cluster, row: i32) -> Result<()> {
    let plan = active.ctl(&["upgrade", "--to", "18", "--dry-run"])?;
    ensure!(plan.contains("the paired site"), "{plan}");
    active.ctl(&["upgrade", "--to", "18", "--yes"])?;
    active.sql(0, &format!("INSERT INTO t VALUES ({row})"))?;
    for site in [active, passive] {
        wait_status(site, &["keeps its PostgreSQL 17 data", "is not confirmed"])?;
    }
    let switchover = ["site", "switchover", "--yes"];
    fails(active, &switchover, REFUSED, "upgrade")?;
    fails(passive, &switchover, REFUSED, "")
}

#[test]
fn the_passive_site_follows_an_undo_a_handoff_and_a_confirmation() -> Result<()> {
    let site = |name| one_member(name).major(17);
    let mut sites = Sites::paired(site("upgrade-east"), site("upgrade-west"))?;
    sites.first.sql(0, "CREATE TABLE t AS SELECT 1 AS n")?;
    let incarnations = sites.incarnations()?;

    let Sites { first, second } = &sites;
    upgrade(first, second, -1).context("the upgrade to undo")?;
    first.ctl(&["upgrade", "undo", "--yes"])?;
    first.sql(0, "INSERT INTO t VALUES (2)")?;
    wait_rows(second, 0, "1,2").context("follow after the undo")?;
    ensure!(sites.incarnations()?[1] == incarnations[1], "it was cloned");

    let Sites { first, second } = &mut sites;
    first.ctl(&["wait", "--healthy"])?;
    upgrade(first, second, -2).context("the upgrade before the disaster")?;
    first.members[0].kill_host()?;
    wait_until("a report of the loss", WAIT_TIMEOUT, || {
        match second.ctl(&["handoff", "report-timestamp", "--all-members"]) {
            Ok(shown) if shown.contains("loss:  unknown") && shown.contains("since then") => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })?;
    let accepted = ["--oldest-acceptable", "1 hour ago", "--yes"];
    second.ctl(&[&["handoff", "database"], &accepted[..]].concat())?;
    second.wait_primary(WAIT_TIMEOUT)?;
    second.sql(0, "INSERT INTO t VALUES (3)")?;

    first.members[0].start()?;
    for site in [&*first, &*second] {
        wait_status(site, &["keeps its PostgreSQL 18 data", "upgrade undo"])?;
    }
    wait_rows(first, 0, "-2,1,2").context("read the lost commit")?;
    ensure!(
        first.sql(0, "SELECT pg_is_in_recovery()")? == ["t"],
        "two primaries"
    );
    first.ctl(&["upgrade", "undo", "--yes"])?;
    wait_rows(first, 0, "1,2,3").context("follow the promoted site")?;
    Sites::wait_switchable(second, first)?;

    upgrade(second, first, 4).context("the upgrade to confirm")?;
    second.ctl(&["upgrade", "confirm", "--yes"])?;
    wait_rows(first, 0, "1,2,3,4").context("clone after the confirmation")?;
    Sites::wait_switchable(second, first)?;
    second.ctl(&["site", "switchover", "--yes"])?;
    first.sql(0, "INSERT INTO t VALUES (5)")?;
    wait_rows(second, 0, "1,2,3,4,5").context("follow after a switchover")?;
    sites.finish_with(&["site-diverged-copy"])
}
