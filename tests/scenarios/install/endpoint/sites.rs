//! Applications follow a change of site with the strings and the CA file that they have.

use anyhow::{Context as _, Result};
use cluster_tests::debian::admin::ctl;

use super::{PRIMARY_VIP, SHARED, Site, eventually};

#[test]
fn printed_strings_and_an_attached_host_follow_a_switch_there_and_back() -> Result<()> {
    let site = Site::with_addresses(&["db1"])?;
    let (east, west) = (&site.members[0], &site.machines.add("db2")?);
    let invitation = site.ctl("invite --site")?;
    let string = invitation
        .split_whitespace()
        .find(|it| it.starts_with("matriarch_"))
        .context("no string")?;
    ctl(
        west,
        &format!(
            "init --cluster west --address {} --follow {string}",
            west.address()
        ),
    )?;
    // The sites share one address, and each has its own for the pooler.
    ctl(
        west,
        &format!("endpoint enable --primary-vip {PRIMARY_VIP} --vip 10.77.0.110 {SHARED}"),
    )?;
    eventually("the other site's address", || {
        site.dsn("--pooled")?
            .contains("10.77.0.110")
            .then_some(())
            .context("it is not listed")
    })?;
    assert_eq!(
        site.dsn("--form plain")?,
        format!("postgresql://app@{PRIMARY_VIP}:5432/app")
    );
    std::fs::write(
        site.application.root().join("var/tmp/ca.crt"),
        site.ctl("tls ca")?,
    )?;
    let strings = [site.dsn("")?, site.dsn("--pooled")?]
        .map(|dsn| dsn + " sslmode=verify-full sslrootcert=/var/tmp/ca.crt");
    site.psql(&strings[0], "CREATE TABLE t ()")?;
    let attached = site.through_own_pooler()?;
    // The host is attached to the east only, so the west shuts down without pausing its pooler.
    site.machines
        .expect_error("varcache_apply failed: FATAL: terminating connection");

    for (active, passive) in [(east, west), (west, east)] {
        eventually("the passive site is ready", || {
            passive.sh("clusterctl endpoint status; systemctl is-active clusterd-pooler")?;
            ctl(active, "site switchover --dry-run").map(drop)
        })?;
        assert!(passive.sh("clusterctl local probe /endpoint").is_err());
        ctl(active, "site switchover")?;
        for dsn in &strings {
            eventually(dsn, || {
                site.psql(dsn, "INSERT INTO t DEFAULT VALUES").map(drop)
            })?;
        }
        attached.wait_for_commits()?;
    }
    attached.finish()?;
    site.machines.finish()
}
