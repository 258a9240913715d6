//! After a site change, the application's login, the hooks, the slots and the backups work as
//! before, or the loss is reported.

use std::fs;

use anyhow::{Context, Result, ensure};
use cluster_tests::{Cluster, ClusterBuilder, Sites, WAIT_TIMEOUT, wait_until};
use serde_json::Value;

use super::handoff::{fails, install_hook, one_member, wait_rows};

const TIMED_OUT: i32 = 5;

/// Records its name and its cluster, and fails while the file `fail` exists.
const HOOK: &str = r#"#!/bin/sh
cd "$(dirname "$0")" || exit 1
echo "$1 $3" >> calls
[ ! -e fail ]
"#;

const VERIFIER: &str = "SELECT rolpassword FROM pg_authid WHERE rolname = 'app'";
const SLOT: &str = "SELECT count(*) FROM pg_replication_slots WHERE slot_name = 'cdc'";

/// Starts and pairs two sites that configure the same application role.
fn paired(first: ClusterBuilder, second: ClusterBuilder) -> Result<Sites> {
    let mut sites = Sites::make(first, second)?;
    let app = "app_database = \"app\"\napp_user = \"app\"\napp_password = \"first\"\nos_user";
    for site in [&sites.first, &sites.second] {
        site.edit_config(0, "os_user", app)?;
        let logical = "[postgres.parameters]\nwal_level = \"logical\"";
        site.edit_config(0, "[postgres.parameters]", logical)?;
    }
    sites.start_all()?;
    sites.pair(&[]).context("pair the sites")?;
    Sites::wait_switchable(&sites.first, &sites.second)?;
    Ok(sites)
}

fn wait_status(site: &Cluster, words: &str) -> Result<()> {
    wait_until(words, WAIT_TIMEOUT, || {
        let shown = site.status().map_err(|error| format!("{error:#}"))?;
        let shown = shown.split_whitespace().collect::<Vec<_>>().join(" ");
        shown.contains(words).then_some(()).ok_or(shown)
    })
}

fn wait_value(site: &Cluster, query: &str, value: &str) -> Result<()> {
    wait_until(query, WAIT_TIMEOUT, || match site.sql(0, query) {
        Ok(rows) if rows == [value] => Ok(()),
        other => Err(format!("{other:?}")),
    })
}

/// Waits until the site has done every step by itself, and restores a row that is written then.
fn require_protection(site: &Cluster, row: u32) -> Result<()> {
    wait_until("every step after the promotion", 2 * WAIT_TIMEOUT, || {
        let reply = site.read(0, "/handoff");
        let shown = reply.map_err(|error| format!("{error:#}"))?.json();
        let mut steps = shown["steps"].as_array().into_iter().flatten();
        let is_done = steps.all(|step| step["state"] == "done");
        is_done.then_some(()).ok_or(shown.to_string())
    })?;
    site.sql(0, &format!("INSERT INTO t VALUES ({row})"))?;
    site.wait_archived()?;
    let copy = site.restore(&format!("row-{row}"), &["--latest"])?;
    let found = copy.sql("SELECT max(n) FROM t")?;
    ensure!(found == [row.to_string()], "restored up to {found:?}");
    copy.remove()
}

/// Waits until `dr report` has this many site operations, and all have met the objectives.
fn wait_rated(site: &Cluster, count: usize) -> Result<()> {
    wait_until("rated site operations", WAIT_TIMEOUT, || {
        let report = site.ctl(&["dr", "report", "-o", "json"]);
        let report = report.map_err(|error| format!("{error:#}"))?;
        let report: Value = serde_json::from_str(&report).map_err(|error| error.to_string())?;
        let all = report["site_operations"].as_array().cloned();
        let all = all.unwrap_or_default();
        let is_rated = all.len() == count && all.iter().all(|entry| entry["verdict"] == "met");
        is_rated.then_some(()).ok_or(format!("{all:#?}"))
    })
}

fn set_at_both(sites: &Sites, settings: &[&str]) -> Result<()> {
    for site in [&sites.first, &sites.second] {
        site.ctl(&[&["settings", "set", "--yes"], settings].concat())?;
    }
    Ok(())
}

#[test]
fn a_switch_there_and_back_keeps_the_login_the_backups_and_the_slot() -> Result<()> {
    let (hooks, table) = install_hook("on_handoff", HOOK)?;
    let site = |name| one_member(name).major(15).repository().config(&table);
    let sites = paired(site("keep-a"), site("keep-b"))?;
    let (first, second) = (&sites.first, &sites.second);
    let slot = "slots.cdc=logical postgres test_decoding";
    let no_spare_wal = "parameters.wal_keep_size=0";
    set_at_both(&sites, &[slot, no_spare_wal, "rto=5min", "rpo=5min"])?;
    let schedule = "backup_schedule=daily 03:00";
    first.ctl(&["settings", "set", schedule, "--yes"])?;
    first.sql(0, "ALTER ROLE app PASSWORD 'current'")?;
    first.sql(0, "CREATE TABLE t (n int)")?;
    let verifier = first.sql(0, VERIFIER)?;
    wait_value(first, SLOT, "1")?;
    let before = sites.incarnations()?;

    for (from, to, row) in [(first, second, 1), (second, first, 2)] {
        Sites::wait_switchable(from, to)?;
        from.sql(0, &format!("INSERT INTO t VALUES (-{row})"))?;
        wait_status(to, "cdc: on")?;
        from.ctl(&["site", "switchover", "--yes"])?;
        // Without its slot, the former active site would now lose the WAL that it needs.
        for _ in 0..3 {
            to.sql(0, "INSERT INTO t VALUES (0)")?;
            to.sql(0, "SELECT pg_switch_wal()::text")?;
            to.sql(0, "CHECKPOINT")?;
        }
        ensure!(to.sql(0, VERIFIER)? == verifier, "the password was reset");
        require_protection(to, row)?;
        wait_value(from, "SELECT max(n) FROM t", &row.to_string())?;

        let unread = format!(
            "SELECT count(*) FROM pg_logical_slot_get_changes('cdc', NULL, NULL) WHERE data ~ ':-{row}$'"
        );
        ensure!(to.sql(0, &unread)? == ["1"], "the change was lost");
    }

    let settings = second.read(0, "/config")?.json().to_string();
    ensure!(settings.contains("daily 03:00"), "{settings}");
    let calls = fs::read_to_string(hooks.path().join("calls"))?;
    ensure!(calls == "on_handoff keep-b\non_handoff keep-a\n", "{calls}");
    ensure!(sites.incarnations()? == before, "a member was cloned");
    for site in [first, second] {
        wait_rated(site, 2)?;
        site.ctl(&["wait", "--healthy", "--timeout", "60s"])?;
    }
    sites.finish_with(&["objective-not-measured"])
}

#[test]
fn a_disaster_is_advised_vetoed_promoted_and_protected_once_the_repository_is_back() -> Result<()> {
    let (hooks, table) = install_hook("pre_promote", HOOK)?;
    fs::write(hooks.path().join("fail"), "")?;
    let second = one_member("veto-b").repository().config(&table);
    let mut sites = paired(one_member("veto-a"), second)?;
    set_at_both(&sites, &["rto=10min", "rpo=10min"])?;
    let Sites { first, second } = &mut sites;
    first.sql(0, "DROP DATABASE app")?;
    first.sql(0, "DROP ROLE app")?;
    first.sql(0, "CREATE TABLE t AS SELECT 0 AS n")?;
    wait_rows(second, 0, "t", 1)?;
    first.members[0].kill_host()?;
    wait_status(second, "then run `clusterctl handoff database` here")?;

    let handoff = ["handoff", "database", "--yes", "--timeout", "3s"];
    fails(second, &handoff, TIMED_OUT, "has not ended")?;
    wait_until("a second veto", WAIT_TIMEOUT, || {
        let calls = fs::read_to_string(hooks.path().join("calls")).unwrap_or_default();
        (calls.lines().count() > 1).then_some(()).ok_or(calls)
    })?;
    ensure!(second.primaries().is_empty(), "{}", second.describe());

    let (repository, away) = (second.repository(), second.folder.join("away"));
    second.expect_error("repository");
    fs::rename(&repository, &away)?;
    fs::remove_file(hooks.path().join("fail"))?;
    second.wait_primary(WAIT_TIMEOUT)?;
    ensure!(
        second.sql(0, VERIFIER)?.is_empty(),
        "a dropped role is back"
    );
    wait_status(second, "could not take a backup")?;
    fs::rename(&away, &repository)?;

    first.members[0].start()?;
    require_protection(second, 1)?;
    wait_rated(second, 1)?;
    sites.finish()
}
