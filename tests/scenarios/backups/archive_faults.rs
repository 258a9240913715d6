//! Object store faults and a full disk: nothing is lost, the cause is reported, and archiving and
//! backups resume automatically. The chaos menu `store` covers unavailable, overloaded and hanging
//! stores and broken connections.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster_tests::cluster::host::Host;
use cluster_tests::services::object_store::StoreFault;
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, wait_until};

/// Sizes in megabytes of each host's disk, and of a table that fits on it only once.
const DISK: u32 = 1200;
const TABLE: u32 = 150;
/// Free megabytes that a member needs to keep running.
const LEFT: u32 = 100;

/// Waits until `status` reports that archiving fails for this cause.
fn wait_failing(cluster: &Cluster, cause: &str) -> Result<()> {
    wait_until(cause, WAIT_TIMEOUT, || {
        let status = cluster.status().map_err(|error| format!("{error:#}"))?;
        if status.contains("FAILING for") && status.contains(cause) {
            Ok(())
        } else {
            Err(status)
        }
    })
}

fn insert(cluster: &Cluster, from: u32, to: u32) -> Result<()> {
    let primary = cluster.wait_primary(WAIT_TIMEOUT)?;
    let rows = format!("INSERT INTO kept SELECT generate_series({from}, {to})");
    cluster.sql(primary, &rows)?;
    cluster.sql(primary, "SELECT pg_switch_wal()").map(drop)
}

#[test]
fn faulty_store_and_expired_credentials_are_reported_without_loss() -> Result<()> {
    let cluster = ClusterBuilder::new("false-store")
        .repository()
        .object_store()
        .start()?;
    let primary = cluster.wait_primary(WAIT_TIMEOUT)?;
    cluster.sql(primary, "CREATE TABLE kept (number int PRIMARY KEY)")?;
    cluster.ctl(&["backup", "create"])?;

    cluster.set_store_fault(StoreFault::DropsWrites)?;
    insert(&cluster, 1, 100)?;
    wait_failing(&cluster, "`, but it does not exist")?;
    cluster.set_store_fault(StoreFault::Healthy)?;
    cluster.wait_archived()?;

    cluster.set_store_fault(StoreFault::ExpiredCredentials)?;
    insert(&cluster, 101, 200)?;
    wait_failing(&cluster, "ExpiredToken")?;
    // Updating the credentials file is enough; no restart or reload is needed.
    cluster.renew_credentials()?;
    cluster.wait_archived()?;

    let copy = cluster.restore("copy", &["--latest"])?;
    let found = copy.sql("SELECT count(*) FROM kept")?;
    ensure!(found == ["200"], "{found:?}");
    copy.remove()?;
    cluster.finish()
}

#[test]
fn idle_cluster_makes_few_requests_and_still_notices_an_outage() -> Result<()> {
    /// Seconds in which an idle cluster archives a segment and copies it.
    const WINDOW: usize = 70;
    let cluster = ClusterBuilder::standard("idle-store")
        .object_store()
        .start()?;
    let store = cluster.repository_arguments();
    let (main, keys, copy) = (store[1].as_str(), store[3].as_str(), "s3://backups/far");
    cluster.wait_primary(WAIT_TIMEOUT)?;
    let enable = ["backup", "enable", main, "--credentials", keys];
    cluster.ctl(
        &[
            enable,
            ["--copy", copy, "--copy-credentials", keys, "--yes"],
        ]
        .concat(),
    )?;
    cluster.wait_test_restore()?;

    // Copying the first backup is not idle work, so the window slides until that is over.
    let mut totals = Vec::new();
    let recent = loop {
        let total = cluster.store_requests()?;
        totals.push(total);
        match totals.iter().nth_back(WINDOW).map(|before| total - before) {
            Some(recent) if recent < 14 => break recent,
            _ => ensure!(
                totals.len() < 300,
                "the total after each second: {totals:?}"
            ),
        }
        std::thread::sleep(Duration::from_secs(1));
    };
    println!("{recent} requests in {WINDOW} s");
    ensure!(
        recent >= 7,
        "{recent} requests cannot have archived and copied a segment"
    );
    cluster.wait_healthy()?;

    for (fault, is_failing) in [(StoreFault::Refuses, true), (StoreFault::Healthy, false)] {
        cluster.set_store_fault(fault)?;
        wait_until(
            "the status follows the store",
            Duration::from_secs(130),
            || {
                let status = cluster.status().map_err(|error| format!("{error:#}"))?;
                let signs = ["copy is failing", "make the store reachable"];
                let follows = signs.iter().all(|it| status.contains(it) == is_failing);
                follows.then_some(()).ok_or(status)
            },
        )?;
    }
    cluster.finish()
}

#[test]
fn a_backup_needs_no_local_space_for_the_database() -> Result<()> {
    let cluster = ClusterBuilder::new("no-room")
        .repository()
        .host_disks(DISK)
        .start()?;
    let primary = cluster.wait_primary(WAIT_TIMEOUT)?;
    cluster.sql(primary, "CREATE TABLE large (text text)")?;
    cluster.sql(primary, "ALTER TABLE large ALTER text SET STORAGE EXTERNAL")?;
    let row = "SELECT string_agg(md5(it::text), '') FROM generate_series(1, 32768) AS it";
    let rows = format!("INSERT INTO large SELECT ({row}) FROM generate_series(1, {TABLE})");
    cluster.sql(primary, &rows)?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let standby = (primary + 1) % 3;
    let member = &cluster.members[standby];
    let ballast = fill_volume(&member.volume(), LEFT)?;
    let name = member.name.clone();
    let create = ["backup", "create", "--member", &name];
    let stored = cluster.ctl(&create)?;
    ensure!(stored.contains(" completed ("), "{stored}");
    ensure!(
        cluster.wait_replicating(WAIT_TIMEOUT)? == primary,
        "the primary changed"
    );
    std::fs::remove_file(ballast)?;
    cluster.finish()
}

/// Fills a volume until `megabytes` remain free. Returns the ballast file.
fn fill_volume(volume: &std::path::Path, megabytes: u32) -> Result<PathBuf> {
    let mut free = std::process::Command::new("df");
    free.args(["-BM", "--output=avail"]).arg(volume);
    let text = Host::run(free)?;
    let free = text.lines().last().context("a line")?.trim();
    let free: u32 = free.trim_end_matches('M').parse()?;
    let ballast = volume.join("ballast");
    let mut fill = std::process::Command::new("fallocate");
    let size = free.checked_sub(megabytes).context("less than that free")?;
    fill.arg("-l").arg(format!("{size}M")).arg(&ballast);
    Host::run(fill)?;
    Ok(ballast)
}
