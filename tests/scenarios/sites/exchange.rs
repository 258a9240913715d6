//! A pair keeps itself current: members, settings and faults.

use anyhow::{Context, Result, ensure};
use cluster_tests::{Cluster, ClusterBuilder, Sites, WAIT_TIMEOUT, orphans, wait_until};
use serde_json::Value;

/// Waits until the verdict has exactly these findings about the sites, and returns them.
fn wait_findings(cluster: &Cluster, verdict: &str, codes: &[&str]) -> Result<Vec<Value>> {
    wait_until(&format!("{verdict} {codes:?}"), 2 * WAIT_TIMEOUT, || {
        let output = orphans::output(
            &mut cluster
                .ctl_command(&["status", "-o", "json"])
                .map_err(|error| error.to_string())?,
        );
        let output = output.map_err(|error| error.to_string())?.stdout;
        let status: Value = serde_json::from_slice(&output).unwrap_or_default();
        let summary = &status["summary"];
        let lists = [&summary["problems"], &summary["warnings"]].map(Value::as_array);
        let mut found: Vec<Value> = lists.into_iter().flatten().flatten().cloned().collect();
        found.retain(|it| {
            it["code"]
                .as_str()
                .is_some_and(|it| it.starts_with("site-"))
        });
        if summary["verdict"] == verdict && found.iter().map(|it| &it["code"]).eq(codes) {
            Ok(found)
        } else {
            Err(summary.to_string())
        }
    })
}

/// Checks the outcome of a command, and that either output stream has `words`.
fn expect(cluster: &Cluster, command: &str, succeeds: bool, words: &str) -> Result<()> {
    let arguments: Vec<&str> = command.split(' ').collect();
    let output = orphans::output(&mut cluster.ctl_command(&arguments)?)?;
    let text = String::from_utf8([output.stdout, output.stderr].concat())?;
    let is_expected = output.status.success() == succeeds && text.contains(words);
    ensure!(is_expected, "{command}: {}: {text}", output.status);
    Ok(())
}

#[test]
fn a_pair_follows_new_members_and_reports_differences_and_faults() -> Result<()> {
    let first = ClusterBuilder::new("east").members(2, 0).joining_later(1);
    let mut sites = Sites::make(first, ClusterBuilder::new("west").members(1, 0))?;
    sites.first.members[0].start()?;
    sites.second.start_all()?;
    sites.first.wait_primary(WAIT_TIMEOUT)?;
    wait_until("the pairing", WAIT_TIMEOUT, || {
        sites.pair(&[]).map_err(|error| format!("{error:#}"))
    })?;
    for cluster in [&sites.first, &sites.second] {
        wait_findings(cluster, "healthy", &[]).context("a new pair")?;
    }

    // A member that joins after the pairing becomes the primary.
    let accepted = "accept_no_failover = true\npreset = ";
    sites.first.edit_config(1, "preset = ", accepted)?;
    sites.first.members[1].start()?;
    let (active, passive) = (&sites.first, &sites.second);
    let started = "SELECT pg_postmaster_start_time()";
    let before = passive.sql(0, started)?;
    wait_until("the new member", WAIT_TIMEOUT, || {
        let added = active.ctl(&["members", "add", "m2", "--yes"]);
        added.map_err(|error| format!("{error:#}"))
    })?;
    active.wait_replicating(WAIT_TIMEOUT)?;
    active.ctl(&["switchover", "--to", "m2", "--yes"])?;
    active.sql(1, "CREATE TABLE t AS SELECT 1")?;
    wait_until("the row of the new primary", WAIT_TIMEOUT, || {
        passive
            .sql(0, "TABLE t")
            .map_err(|error| format!("{error:#}"))
    })?;
    ensure!(passive.sql(0, started)? == before, "PostgreSQL restarted");

    // An access rule of one site is a problem at both, until its remedy is applied.
    let rule = "hba.20=host all shop 192.0.2.0/24 scram-sha-256";
    active.ctl(&["settings", "set", rule, "--yes"])?;
    for cluster in [active, passive] {
        let found = wait_findings(cluster, "degraded", &["site-settings-incompatible"])?;
        let remedy = format!("on west, run: clusterctl settings set '{rule}'");
        ensure!(found[0]["remedy"] == remedy, "{found:?}");
        expect(cluster, "site status", true, "hba.20 differs")?;
    }
    Sites::wait_switchable(active, passive)?;
    expect(active, "site switchover --dry-run", true, rule)?;
    passive.ctl(&["settings", "set", rule, "--yes"])?;
    wait_findings(active, "healthy", &[])?;

    // The active site is not healthy while the passive one could not take over.
    passive.sql(0, "SELECT pg_wal_replay_pause()")?;
    wait_findings(active, "degraded", &["site-not-ready"])?;
    expect(active, "wait --healthy --timeout 1s", false, "paused")?;
    expect(active, "site switchover --dry-run", false, "paused")?;
    passive.sql(0, "SELECT pg_wal_replay_resume()")?;
    wait_findings(active, "healthy", &[])?;

    // The passive site knows a difference after its daemon has restarted without the other site.
    active.ctl(&["settings", "set", "parameters.lock_timeout=9s", "--yes"])?;
    wait_findings(passive, "healthy", &["site-settings-differ"])?;
    wait_findings(active, "healthy", &["site-settings-differ"])?;
    expect(active, "doctor", false, "lock_timeout differs")?;
    sites.cut_link()?;
    sites.second.members[0].terminate_daemon()?;
    sites.second.members[0].start()?;
    for command in ["promote-cluster --dry-run", "handoff database --dry-run"] {
        wait_until(command, WAIT_TIMEOUT, || {
            let warned = expect(&sites.second, command, true, "parameters.lock_timeout=9s");
            warned.map_err(|error| format!("{error:#}"))
        })?;
    }
    sites.finish_with(&["active-site-lost", "site-lag-unknown", "site-unreachable"])
}
