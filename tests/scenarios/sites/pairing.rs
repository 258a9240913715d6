//! Pairing two clusters, and what each reports about the other while the link is up or cut.

use anyhow::{Context, Result, ensure};
use cluster_tests::cluster::config::SECRET;
use cluster_tests::{Cluster, ClusterBuilder, Sites, WAIT_TIMEOUT, wait_until};
use serde_json::Value;

/// Waits until the output of `site status` satisfies `is_expected`.
fn wait_site(cluster: &Cluster, what: &str, is_expected: impl Fn(&Value) -> bool) -> Result<()> {
    wait_until(what, WAIT_TIMEOUT, || {
        let output = cluster.ctl(&["site", "status", "-o", "json"]);
        let output = output.map_err(|error| format!("{error:#}"))?;
        match serde_json::from_str::<Value>(&output) {
            Ok(status) if is_expected(&status) => Ok(()),
            Ok(_) | Err(_) => Err(output),
        }
    })
}

fn is_in_sync(status: &Value) -> bool {
    status["other"]["contact"] == "reachable" && status["lag"]["bytes"] == 0
}

/// The value of a metric of the first member, if it is served.
fn metric(cluster: &Cluster, name: &str) -> Result<Option<String>> {
    let (body, prefix) = (cluster.get(0, "/metrics")?.body, format!("{name}{{"));
    let line = body.lines().find(|line| line.starts_with(&prefix));
    Ok(line.and_then(|line| Some(line.rsplit_once(' ')?.1.to_owned())))
}

fn expect_output(cluster: &Cluster, command: &str, expected: &str) -> Result<()> {
    let output = cluster.ctl(&command.split(' ').collect::<Vec<_>>())?;
    ensure!(output.contains(expected), "{command}: {output}");
    Ok(())
}

#[test]
fn paired_sites_report_their_lag_and_a_cut_link() -> Result<()> {
    let builder = |name| ClusterBuilder::new(name).members(1, 0);
    let mut sites = Sites::make(builder("east"), builder("west"))?;
    sites.first.start_all()?;
    sites.second.start_all()?;
    sites.first.wait_replicating(WAIT_TIMEOUT)?;
    sites.first.sql(0, "CREATE TABLE t AS SELECT 1 AS n")?;
    let own_rule = "hba.1=host all mallory all reject";
    sites.first.ctl(&["settings", "set", own_rule, "--yes"])?;
    wait_site(&sites.second, "an unpaired standby cluster", |status| {
        status["role"] == "passive" && status["other"].is_null() && status["lag"]["bytes"].is_null()
    })?;

    // Pairing alone admits the second site, which has no data yet.
    let plan = wait_until("a dry run", WAIT_TIMEOUT, || {
        let plan = sites.pair(&["--dry-run"]);
        plan.map_err(|error| format!("{error:#}"))
    })?;
    ensure!(plan.contains("admit the replication"), "{plan}");
    expect_output(&sites.first, "site status", "not paired")?;
    let refused = sites.pair(&["--other-networks", "10.0.0.0/33"]);
    ensure!(refused.is_err(), "accepted an invalid network");
    sites.pair(&[]).context("pair")?;
    Sites::wait_standby_leader(&sites.second, WAIT_TIMEOUT)?;
    sites.wait_slot_in_use()?;
    let again = sites.pair(&[]).context("pair again")?;
    ensure!(again.matches("no change").count() == 2, "{again}");
    for cluster in [&sites.first, &sites.second] {
        wait_site(cluster, "no lag", is_in_sync)?;
        ensure!(metric(cluster, "clusterd_site_other_reachable")?.as_deref() == Some("1"));
        ensure!(metric(cluster, "clusterd_site_lag_seconds")?.is_some());
    }
    let document = sites.second.read(0, "/site")?.json();
    ensure!(document["other"]["primary"] == "m1", "{document}");

    // No change of the settings locks the other site out when it reconnects below.
    let replaced = sites
        .first
        .send(0, "PUT", "/config", r#"{"mode": "sync"}"#)?;
    ensure!(replaced.status == 200, "{}", replaced.body);
    let rejection = "hba.2=host replication all all reject";
    let set = ["settings", "set", own_rule, rejection, "--yes"];
    sites.first.ctl(&set)?;

    sites.cut_link()?;
    sites.first.sql(0, "INSERT INTO t VALUES (2)")?;
    for cluster in [&sites.first, &sites.second] {
        wait_site(cluster, "an unknown lag", |status| {
            status["other"]["contact"] == "unreachable"
                && status["lag"]["bytes"].is_null()
                && status["lag"]["unknown_since_unix_ms"].is_u64()
        })?;
        expect_output(cluster, "site status", "unknown since 20")?;
        expect_output(cluster, "dr status", "unknown since 20")?;
        expect_output(cluster, "status -o json", "site-unreachable")?;
        ensure!(metric(cluster, "clusterd_site_other_reachable")?.as_deref() == Some("0"));
        ensure!(metric(cluster, "clusterd_site_lag_bytes")?.is_none());
    }
    let list = sites.second.ctl(&["list", "-o", "json"])?;
    let list: Value = serde_json::from_str(&list)?;
    ensure!(list[0]["Receive Lag"] == "unknown", "{list}");
    ensure!(metric(&sites.second, "clusterd_receive_lag_bytes")?.is_none());
    sites.first.ctl(&["wait", "--healthy"])?;

    sites.heal_link()?;
    for cluster in [&sites.first, &sites.second] {
        wait_site(cluster, "no lag after the link is healed", is_in_sync)?;
    }
    wait_until("the row at the second site", WAIT_TIMEOUT, || {
        match sites.second.sql(0, "SELECT count(*) FROM t") {
            Ok(rows) if rows == ["2"] => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })?;

    ensure!(sites.first.ctl(&["site", "unpair"]).is_err(), "did not ask");
    sites.first.ctl(&["site", "unpair", "--yes"])?;
    let settings = sites.first.ctl(&["settings", "show"])?;
    ensure!(!settings.contains("paired"), "{settings}");
    ensure!(settings.contains("mallory"), "{settings}");
    wait_site(&sites.second, "the other site is unpaired", |status| {
        status["other"]["error"] == "it is not paired with this site"
    })?;

    // With a rule of the operator, the second site keeps streaming without the dropped slot.
    let address = &sites.second.members[0].host.address;
    let rule = format!("hba.2=host replication replicator {address}/32 scram-sha-256");
    sites.first.ctl(&["settings", "set", &rule, "--yes"])?;
    sites.second.ctl(&["site", "unpair", "--yes"])?;
    let query = "SELECT status || coalesce(slot_name, '') FROM pg_stat_wal_receiver";
    wait_until("streaming without a slot", WAIT_TIMEOUT, || {
        match sites.second.sql(0, query) {
            Ok(rows) if rows == ["streaming"] => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })?;
    sites.finish()
}

#[test]
fn pairing_again_repairs_changed_keys_and_a_lost_member_is_skipped() -> Result<()> {
    let first = ClusterBuilder::new("north").members(1, 0);
    let mut sites = Sites::paired(first, ClusterBuilder::new("south").members(1, 2))?;

    // Stop the Raft leader if it is a witness, since the first site prefers it.
    let status: Value = serde_json::from_str(&sites.second.ctl(&["status", "-o", "json"])?)?;
    let witness = if status["raft_leader"] == "m2" { 1 } else { 2 };
    sites.second.members[witness].kill_host()?;
    let killed = std::time::UNIX_EPOCH.elapsed()?.as_millis();
    wait_site(&sites.first, "a report from another member", |status| {
        let reported = status["other"]["reported_unix_ms"].as_u64();
        reported.is_some_and(|at| u128::from(at) > killed + 1000)
    })?;

    let secret = "the-rotated-secret-0123456789";
    sites.first.edit_config(0, SECRET, secret)?;
    sites.first.members[0].terminate_daemon()?;
    sites.first.members[0].start()?;
    for cluster in [&sites.first, &sites.second] {
        wait_site(cluster, "a key mismatch", |status| {
            let error = status["other"]["error"].as_str();
            error.is_some_and(|error| error.contains("keys do not match"))
        })?;
    }
    sites.pair(&[]).context("exchange the keys")?;

    // A member without a quorum publishes no report.
    sites.second.members[3 - witness].kill_host()?;
    wait_site(&sites.first, "no report without a quorum", |status| {
        status["other"]["contact"] == "unreachable"
    })?;
    sites.finish_with(&["site-unreachable"])
}
