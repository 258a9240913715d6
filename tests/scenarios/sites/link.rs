//! Provokes each symptom in docs/runbooks/site-link.md, and runs the commands given for it.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use cluster_tests::cluster::config::{SECRET, TOKEN};
use cluster_tests::cluster::host::Host;
use cluster_tests::cluster::write_private;
use cluster_tests::{Cluster, ClusterBuilder, Runbook, Sites, WAIT_TIMEOUT, wait_until};

const SITE_STATUS: &str = "clusterctl site status";
const PAIR: &str = "clusterctl site pair --other-endpoints ENDPOINTS --other-token-file TOKEN-FILE";
const WAL_IS_GONE: &str = "has already been removed";

/// Waits until a command prints `text`, whatever its exit code.
fn wait_output(book: &Runbook, site: &Cluster, command: &[&str], text: &str) -> Result<()> {
    wait_until(&format!("`{text}` from {command:?}"), WAIT_TIMEOUT, || {
        let output = book.run(site, command[0], &command[1..]);
        let output = output.unwrap_or_else(|error| format!("{error:#}"));
        output.contains(text).then_some(()).ok_or(output)
    })
}

fn wait_symptom(book: &Runbook, site: &Cluster, symptom: &str) -> Result<()> {
    book.require_text(symptom)?;
    wait_output(book, site, &[SITE_STATUS], symptom)
}

/// Waits until the sites reach each other, and a new row arrives.
fn require_repaired(book: &Runbook, sites: &Sites) -> Result<()> {
    for site in [&sites.first, &sites.second] {
        wait_output(book, site, &[SITE_STATUS], ", reachable")?;
    }
    sites.first.wait_primary(WAIT_TIMEOUT)?;
    sites.first.sql(0, "INSERT INTO t VALUES (1)")?;
    let count = "SELECT count(*) FROM t";
    let rows = sites.first.sql(0, count)?;
    wait_until(
        "all rows at the passive site",
        WAIT_TIMEOUT,
        || match sites.second.sql(0, count) {
            Ok(found) if found == rows => Ok(()),
            other => Err(format!("{other:?}")),
        },
    )
}

/// Writes until the primary has removed its current WAL segment.
fn remove_wal(active: &Cluster) -> Result<()> {
    // A checkpoint would have to terminate the walsender, which then blocks on the dead connection.
    let in_use = "SELECT active FROM pg_replication_slots WHERE slot_name = 'paired_site'";
    wait_until("the walsender to time out", WAIT_TIMEOUT, || {
        match active.sql(0, in_use) {
            Ok(rows) if rows == ["f"] => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })?;
    let limits = [
        "parameters.wal_keep_size=0",
        "parameters.max_slot_wal_keep_size=1MB",
    ];
    active.ctl(&["settings", "set", limits[0], limits[1], "--yes"])?;
    let current = "SELECT substr(pg_walfile_name(pg_current_wal_insert_lsn() + 1), 9)";
    let needed = active.sql(0, current)?;
    let oldest = "SELECT min(substr(name, 9)) FROM pg_ls_waldir() WHERE name ~ '^[0-9A-F]{24}$'";
    wait_until("the removal of the WAL", WAIT_TIMEOUT, || {
        let sql = |sql| active.sql(0, sql).map_err(|error| format!("{error:#}"));
        sql("INSERT INTO t VALUES (1)")?;
        sql("SELECT pg_switch_wal()::text")?;
        sql("CHECKPOINT")?;
        match sql(oldest)? {
            found if found > needed => Ok(()),
            found => Err(format!("{found:?} is not after {needed:?}")),
        }
    })?;
    let limit = "parameters.max_slot_wal_keep_size=1GB";
    active.ctl(&["settings", "set", limit, "--yes"]).map(drop)
}

fn survive_a_long_outage(book: &Runbook, sites: &mut Sites) -> Result<()> {
    sites.cut_link()?;
    for site in [&sites.first, &sites.second] {
        wait_symptom(book, site, "no member with a quorum answered")?;
        wait_symptom(book, site, "unknown since")?;
    }
    wait_output(book, &sites.second, &["clusterctl status"], "unreachable")?;
    remove_wal(&sites.first)?;

    sites.first.members[0].kill_host()?;
    sites.first.members[0].start()?;
    let status = ["clusterctl status", "-o", "json"];
    book.require_text("site-unconfirmed")?;
    wait_output(book, &sites.first, &status, "site-unconfirmed")?;
    ensure!(sites.first.primaries().is_empty(), "it opened by itself");
    book.run(&sites.first, "clusterctl site confirm-active", &["--yes"])?;
    sites.first.wait_primary(WAIT_TIMEOUT)?;

    sites.heal_link()?;
    book.require_text(WAL_IS_GONE)?;
    wait_until("the missing WAL in the log", WAIT_TIMEOUT, || {
        let mut grep = Command::new("grep");
        grep.args(["-rqsI", WAL_IS_GONE]);
        grep.arg(sites.second.members[0].state_dir());
        Host::run(grep).map_err(|_| sites.second.describe())
    })?;
    book.run(&sites.second, "clusterctl reinit MEMBER", &["--yes"])?;
    require_repaired(book, sites)
}

#[test]
fn site_link_runbook_repairs_each_symptom() -> Result<()> {
    let site = |name| ClusterBuilder::new(name).members(1, 0);
    let mut sites = Sites::paired(site("link-active"), site("link-passive"))?;
    sites.first.sql(0, "CREATE TABLE t (n int)")?;
    let token = sites.first.folder.join("other-site-token");
    write_private(&token, TOKEN)?;
    let mut book = Runbook::read("runbooks/site-link.md")?;
    book.set("ENDPOINTS", &sites.second.members[0].grpc());
    book.set("TOKEN-FILE", &token.display().to_string());
    book.set("MEMBER", &sites.second.members[0].name);
    require_repaired(&book, &sites).context("at the start")?;

    sites
        .first
        .edit_config(0, SECRET, "the-rotated-secret-0123456789")?;
    sites.first.members[0].terminate_daemon()?;
    sites.first.members[0].start()?;
    wait_symptom(&book, &sites.first, "keys do not match")?;
    book.run(&sites.first, PAIR, &[])?;
    require_repaired(&book, &sites).context("after a changed secret")?;

    book.run(&sites.second, "clusterctl site unpair", &["--yes"])?;
    wait_symptom(&book, &sites.first, "not paired with this site")?;
    book.run(&sites.first, PAIR, &[])?;
    require_repaired(&book, &sites).context("after one site was unpaired")?;

    survive_a_long_outage(&book, &mut sites).context("a long outage")?;
    book.require_all_executed(&[])?;
    sites.finish()
}
