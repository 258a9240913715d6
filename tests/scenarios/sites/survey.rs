//! No command discards WAL that is known to survive elsewhere without consent.

use std::fs;

use anyhow::{Context, Result, ensure};
use cluster_tests::{Cluster, ClusterBuilder, Sites, WAIT_TIMEOUT, wait_until};

use super::handoff::{FAILED, REFUSED, fails, one_member, report, wait_rows};

const COUNT: &str = "SELECT count(*) FROM t";

fn wait_for_output(site: &Cluster, arguments: &[&str], code: i32, words: &str) -> Result<()> {
    wait_until(words, WAIT_TIMEOUT, || {
        fails(site, arguments, code, words).map_err(|error| format!("{error:#}"))
    })
}

#[test]
fn the_rows_that_only_the_paired_site_has_are_never_discarded_silently() -> Result<()> {
    let first = ClusterBuilder::new("ahead-first").members(2, 1);
    let mut sites = Sites::paired(first, one_member("ahead-second"))?;
    let Sites { first, second } = &mut sites;
    let primary = first.wait_replicating(WAIT_TIMEOUT)?;
    let (survivor, witness) = (1 - primary, 2);
    first.sql(primary, "CREATE TABLE t AS SELECT 1 AS n")?;
    wait_rows(first, survivor, "t", 1)?;
    first.members[survivor].kill_host()?;
    first.sql(primary, "INSERT INTO t VALUES (2)")?;
    wait_rows(second, 0, "t", 2)?;
    first.members[primary].kill_host()?;
    first.members[survivor].start()?;

    let name = |member: usize| first.members[member].name.clone();
    let (target, lost) = (
        name(survivor),
        format!("{},{}", name(primary), name(witness)),
    );
    let advice = "run `clusterctl handoff database` on that one";
    let failover = ["failover", "--to", &target, "--dry-run"];
    wait_for_output(first, &failover, REFUSED, advice)?;
    fails(
        first,
        &["failover", "--to", &target, "--yes"],
        REFUSED,
        advice,
    )?;
    let shown = first.ctl(&[&failover[..], &["--accept-wal-loss"]].concat())?;
    ensure!(shown.contains("the new primary would lack"), "{shown}");

    first.members[witness].kill_host()?;
    let recover = [
        "recover",
        "--lost",
        &lost,
        "--fenced",
        "--yes",
        "--timeout",
        "90s",
    ];
    fails(first, &recover, REFUSED, advice)?;
    let accepting = ["--accept-wal-loss", "--dry-run"];
    let shown = first.ctl(&[&recover[..], &accepting].concat())?;
    ensure!(shown.contains("the new primary would lack"), "{shown}");
    let shown = report(second)?["survey"].to_string();
    ensure!(
        shown.contains("WAL archive: unknown (not examined"),
        "{shown}"
    );

    sites.cut_link()?;
    fails(&sites.first, &recover, FAILED, "site confirm-active")?;
    sites.first.ctl(&["site", "confirm-active", "--yes"])?;
    sites.first.wait_primary(WAIT_TIMEOUT)?;
    let shown = sites.first.ctl(&recover).context("repeat the recovery")?;
    ensure!(shown.contains("ahead-second: unknown ("), "{shown}");
    sites.heal_link()?;
    wait_until("a copy of the diverged data", 2 * WAIT_TIMEOUT, || {
        let status = sites.second.read(0, "/site");
        let status = status.map_err(|error| format!("{error:#}"))?.json();
        let is_kept = status["diverged_copies"][0].is_object();
        is_kept.then_some(()).ok_or(status.to_string())
    })?;
    sites.finish_with(&["site-diverged-copy"])
}

#[test]
fn a_promotion_does_not_overlook_a_survivor_without_a_quorum() -> Result<()> {
    let first = ClusterBuilder::new("minority-first").members(2, 1);
    let mut sites = Sites::paired(first, one_member("minority-second"))?;
    let primary = sites.first.wait_replicating(WAIT_TIMEOUT)?;
    sites.cut_link()?;
    sites
        .first
        .sql(primary, "CREATE TABLE t AS SELECT 1 AS n")?;
    wait_rows(&sites.first, 1 - primary, "t", 1)?;
    for lost in [2, primary] {
        sites.first.members[lost].kill_host()?;
    }
    wait_until("the loss of the quorum", WAIT_TIMEOUT, || {
        let status = sites
            .first
            .status()
            .unwrap_or_else(|error| format!("{error:#}"));
        status
            .contains("cannot reach a quorum")
            .then_some(())
            .ok_or(status)
    })?;
    sites.heal_link()?;

    let (passive, objection) = (&sites.second, "minority-first has WAL up to");
    wait_for_output(
        passive,
        &["promote-cluster", "--dry-run"],
        REFUSED,
        objection,
    )?;
    fails(
        passive,
        &["handoff", "database", "--yes"],
        REFUSED,
        objection,
    )?;
    passive.ctl(&["promote-cluster", "--accept-wal-loss", "--dry-run"])?;
    sites.finish_with(&["active-site-lost", "site-lag-unknown", "site-unreachable"])
}

#[test]
fn a_handoff_replays_streamed_wal_on_a_later_timeline() -> Result<()> {
    let first = one_member("streamed-first").repository_with("stream_interval = \"250ms\"\n");
    let mut sites = Sites::make(first, one_member("streamed-second"))?;
    let config = sites.second.members[0].config_file();
    let repository = sites.first.repository().display().to_string();
    let table = format!("\n[standby_cluster]\nrepository = \"{repository}\"\n");
    fs::write(&config, fs::read_to_string(&config)? + &table)?;
    sites.start_all()?;
    sites.first.sql(0, "CREATE TABLE t AS SELECT 1 AS n")?;
    wait_rows(&sites.second, 0, "t", 1)?;

    sites.cut_link()?;
    let Sites { first, second } = &mut sites;
    first.sql(0, "INSERT INTO t VALUES (2)")?;
    let name = first.members[0].name.clone();
    first.ctl(&["restart", &name, "--yes"])?;
    first.wait_primary(WAIT_TIMEOUT)?;
    first.sql(0, "INSERT INTO t VALUES (3)")?;
    let written = first.sql(0, "SELECT pg_current_wal_lsn()")?.concat();
    wait_until("the last row to be streamed", WAIT_TIMEOUT, || {
        let shown = report(second).map_err(|error| format!("{error:#}"))?;
        let end = shown["surviving"]["lsn"].as_str().unwrap_or_default();
        match first.sql(0, &format!("SELECT '{end}' >= '{written}'::pg_lsn")) {
            Ok(rows) if rows == ["t"] => Ok(()),
            _ => Err(shown.to_string()),
        }
    })?;
    first.members[0].kill_host()?;

    let shown = second.ctl(&["promote-cluster", "--dry-run"])?;
    ensure!(shown.contains("the new primary would lack"), "{shown}");
    second.ctl(&["handoff", "database", "--yes", "--timeout", "90s"])?;
    let rows = second.sql(0, COUNT)?;
    ensure!(rows == ["3"], "{rows:?}");
    sites.finish_with(&["site-unprotected"])
}
