//! The health of a warm site, which only replays the active site's archive.

use std::fs;

use anyhow::{Context, Result, ensure};
use cluster_tests::{Cluster, ClusterBuilder, Sites, WAIT_TIMEOUT, wait_until};

/// Waits until `clusterctl status` contains `text`.
fn wait_status(cluster: &Cluster, text: &str) -> Result<()> {
    wait_until(text, 2 * WAIT_TIMEOUT, || {
        let status = cluster.status().map_err(|error| format!("{error:#}"))?;
        status.contains(text).then_some(()).ok_or(status)
    })
}

#[test]
fn a_warm_site_is_healthy_while_it_replays_recent_commits() -> Result<()> {
    let one_member = |name: &str| ClusterBuilder::new(name).members(1, 0);
    let first = one_member("warm-health-first").repository();
    let mut sites = Sites::make(first, one_member("warm-health-second"))?;
    sites.cut_link()?;
    let Sites { first, second } = &mut sites;
    let config = second.members[0].config_file();
    let repository = first.repository();
    let table = format!(
        "\n[standby_cluster]\nrepository = \"{}\"\n",
        repository.display()
    );
    fs::write(&config, fs::read_to_string(&config)? + &table)?;
    first.start_all()?;
    first.wait_replicating(WAIT_TIMEOUT)?;
    first.ctl(&["backup", "create"])?;
    first.sql(0, "CREATE TABLE t AS SELECT 1 AS n")?;
    first.wait_archived()?;
    second.start_all()?;

    wait_until(
        "repeated failures to reach the source",
        WAIT_TIMEOUT,
        || {
            let log = fs::read_to_string(second.members[0].log()).unwrap_or_default();
            log.contains("check=last-action").then_some(()).ok_or(log)
        },
    )?;
    let wait = ["wait", "--healthy", "--timeout", "3min"];
    second.ctl(&wait).context("start the warm site")?;
    second.ctl(&["settings", "set", "--yes", "rpo=1h", "backup_age=1h"])?;
    wait_until("the verdict healthy", 2 * WAIT_TIMEOUT, || {
        let status = second.ctl(&["status", "-o", "json"]);
        let status = status.map_err(|error| format!("{error:#}"))?;
        let is_healthy = status.contains("\"verdict\": \"healthy\"");
        is_healthy.then_some(()).ok_or(status)
    })?;
    for command in ["site", "dr"] {
        let shown = second.ctl(&[command, "status"])?;
        ensure!(
            shown.contains("this warm site replays the archive"),
            "{shown}"
        );
    }
    let metrics = second.get(0, "/metrics")?.body;
    ensure!(
        metrics.contains("clusterd_site_replayed_commit_age_seconds{")
            && !metrics.contains("clusterd_site_lag_bytes{"),
        "{metrics}"
    );

    second.ctl(&["settings", "set", "--yes", "rpo=1ms"])?;
    wait_status(second, "rpo-archive is breached")?;

    // A site with a slot is meant to stream, so the same state is a fault.
    let source = format!("standby_cluster={} slot=second", Sites::address(first));
    second.ctl(&["settings", "set", "--yes", &source])?;
    wait_status(second, "The lag of the passive site is unknown")?;
    sites.finish_with(&[
        "active-site-lost",
        "objective-not-measured",
        "site-lag-unknown",
    ])
}
