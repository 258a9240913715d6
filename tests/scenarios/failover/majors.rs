//! Bootstrap, failover, rejoin by rewind and switchover on each other major version. All other
//! scenarios use the distribution's version.

use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_tests::clients::writer::clock;
use cluster_tests::{ClusterBuilder, WAIT_TIMEOUT};

use crate::drill::{Drill, LONGEST_OUTAGE};

#[test]
fn postgres_14_fails_over_rewinds_and_switches_over() -> Result<()> {
    lifecycle_on(14)
}

#[test]
fn postgres_16_fails_over_rewinds_and_switches_over() -> Result<()> {
    lifecycle_on(16)
}

#[test]
fn postgres_17_fails_over_rewinds_and_switches_over() -> Result<()> {
    lifecycle_on(17)
}

#[test]
fn postgres_18_fails_over_rewinds_and_switches_over() -> Result<()> {
    lifecycle_on(18)
}

/// For a major that xtask does not fetch (13), with binaries in the cache's `postgres-N/bin`. If
/// `pg_rewind` is of another major, the old primary is cloned.
#[test]
#[ignore = "MATRIARCH_MAJOR names a major with binaries in the cache's postgres-N/bin"]
fn externally_installed_major_fails_over_and_switches_over() -> Result<()> {
    lifecycle(std::env::var("MATRIARCH_MAJOR")?.parse()?, false)
}

fn lifecycle_on(major: u32) -> Result<()> {
    lifecycle(major, true)
}

fn lifecycle(major: u32, rewinds: bool) -> Result<()> {
    let mut cluster = ClusterBuilder::new(&format!("major-{major}"))
        .major(major)
        .start()?;
    let drill = Drill::begin(&cluster)?;
    let old = drill.primary;
    let version = cluster.sql(old, "SHOW server_version_num")?;
    ensure!(version[0].starts_with(&major.to_string()), "{version:?}");

    // Rows that only the old primary has force a rewind when it returns.
    cluster.isolate(old)?;
    drill.wait_writing(clock() + Duration::from_millis(200))?;
    cluster.members[old].kill_host()?;
    drill.wait_takeover(&cluster)?;
    cluster.members[old].heal()?;
    cluster.members[old].start()?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    let log = std::fs::read_to_string(cluster.members[old].log())?;
    ensure!(
        log.contains("reason=rewind ") || !rewinds,
        "it was not rewound"
    );

    let name = cluster.members[old].name.clone();
    cluster.ctl(&["switchover", "--to", &name, "--yes"])?;
    ensure!(
        cluster.wait_replicating(WAIT_TIMEOUT)? == old,
        "asked for {name}"
    );
    let (history, outage) = drill.end(&cluster)?;
    ensure!(outage < LONGEST_OUTAGE, "{outage:?}");
    ensure!(history.timelines().len() == 3, "{:?}", history.timelines());
    cluster.finish()
}
