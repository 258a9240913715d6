//! The addresses that lead straight to PostgreSQL.

use anyhow::{Result, ensure};
use cluster_tests::faults::network::Cut;

use super::access::fails_with;
use super::{NAMES, PRIMARY_VIP, READ_VIP, Site, VIP, eventually, expect_errors, faults};

fn reads_go_to(site: &Site, dsn: &str, is_standby: bool) -> Result<()> {
    eventually("the read address", || {
        let found = site.psql(dsn, "SELECT pg_is_in_recovery()")?;
        ensure!((found == "t") == is_standby, "in recovery: {found}");
        site.holder(READ_VIP).map(drop)
    })
}

fn check_reads(site: &Site, verify: &str) -> Result<()> {
    let dsn = site.dsn("--role replica")? + verify;
    reads_go_to(site, &dsn, true)?;
    for excluded in [true, false] {
        let tags = NAMES.map(|name| format!("members.{name}.noloadbalance={excluded}"));
        site.ctl(&format!("settings set {}", tags.join(" ")))?;
        reads_go_to(site, &dsn, !excluded)?;
    }
    site.ctl(&format!(
        "switchover --to {}",
        site.holder(READ_VIP)?.name()
    ))?;
    reads_go_to(site, &dsn, true)
}

#[test]
fn the_addresses_follow_the_roles_and_clients_without_timeouts_recover() -> Result<()> {
    let site = Site::with_addresses(&NAMES)?;
    site.ctl("endpoint enable --no-pooler")?;
    fails_with(site.dsn("--pooled"), "not enabled")?;
    assert!(site.holder(VIP).is_err());
    assert_eq!(
        site.dsn("--form plain")?,
        format!("postgresql://app@{PRIMARY_VIP}:5432/app")
    );
    std::fs::write(
        site.application.root().join("var/tmp/ca.crt"),
        site.ctl("tls ca")?,
    )?;
    let verify = " sslmode=verify-full sslrootcert=/var/tmp/ca.crt channel_binding=require";
    assert_eq!(
        site.psql(&(site.dsn("")? + verify), "SELECT pg_is_in_recovery()")?,
        "f"
    );

    fails_with(
        site.ctl("endpoint enable --primary-vip fd77::100"),
        "advertise an IPv6 address",
    )?;
    site.holder(READ_VIP)?
        .sh(&format!("ip address add {PRIMARY_VIP}/32 dev eth0"))?;
    eventually("a stray address is removed", || {
        site.holder(PRIMARY_VIP).map(drop)
    })?;

    let applications = site.at_primary_address()?;
    faults::blip(&site, &applications)?;
    let mark = applications.mark();
    site.primary()?.sh("systemctl restart clusterd")?;
    site.wait_until_healthy()?;
    expect_errors(&applications, &mark, 0, "a restart of the daemon")?;
    check_reads(&site, verify)?;
    applications.wait_for_commits()?;

    let moves = |old: &str| {
        eventually("another holder", || {
            ensure!(site.holder(PRIMARY_VIP)?.name() != old, "it is still {old}");
            Ok(())
        })?;
        applications.wait_for_commits()
    };
    // Its clients still reach this primary, and wait for replies that never come.
    site.wait_until_healthy()?;
    let old = site.primary()?;
    let others = site.members.iter().filter(|it| it.name() != old.name());
    old.cut(&Cut::Peers(
        others.map(|it| it.address().to_owned()).collect(),
    ))?;
    moves(old.name())?;
    old.heal()?;

    site.wait_until_healthy()?;
    let old = site.primary()?;
    old.sh("systemctl freeze clusterd-guard clusterd")?;
    moves(old.name())?;
    old.sh("systemctl thaw clusterd-guard clusterd")?;
    site.wait_until_healthy()?;
    applications.finish()?;

    let (password, url) = (&site.password, site.dsn("--form plain")?);
    site.application.sh(&format!(
        "(PGPASSWORD={password} psql -X {url} -c 'SELECT pg_sleep(600)' || touch /tmp/reset) >/dev/null 2>&1 </dev/null &"
    ))?;
    eventually("a waiting client", || {
        ensure!(
            site.sql("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'")? == "1"
        );
        Ok(())
    })?;
    site.ctl("endpoint disable")?;
    eventually("its connection is reset", || {
        site.application.sh("test -e /tmp/reset").map(drop)
    })?;
    for member in &site.members {
        let left = member.sh(&format!(
            "ip -o address show to {VIP}/30; pgrep -x keepalived || true"
        ))?;
        assert_eq!(left, "", "{}", member.name());
    }
    fails_with(site.dsn("--form plain"), "needs a single address")?;
    site.machines.finish()
}
