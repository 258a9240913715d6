//! Unmodified frameworks and PostgreSQL's own clients at the primary's address, without PgBouncer.

use anyhow::{Context as _, Result, ensure};
use cluster_tests::applications::Frameworks;
use cluster_tests::debian::Machines;
use cluster_tests::debian::admin::{self, ctl, install_package};

use super::{NAMES, PRIMARY_VIP, Site, eventually};

const SLOT: &str = "changes";

fn install() -> Result<Site> {
    let machines = Machines::with_frameworks(&format!("{} keepalived", install_package()))?;
    let members = NAMES.iter().map(|name| machines.add(name));
    let members = members.collect::<Result<Vec<_>>>()?;
    let application = machines.add("app")?;
    application.sh("systemctl disable --now postgresql")?;
    let first = &members[0];
    let (address, client) = (first.address(), application.address());
    ctl(
        first,
        &format!("init --name db1 --address {address} --allow {client}"),
    )?;
    for member in &members[1..] {
        admin::join(member, member.name(), first)?;
    }
    ctl(
        first,
        &format!("endpoint enable --primary-vip {PRIMARY_VIP}"),
    )?;
    first.sh("install -d -o postgres -g postgres /srv/shared/backups")?;
    ctl(first, "backup enable /srv/shared/backups")?;
    let password = first
        .sh("cat /etc/clusterd/app-password")?
        .trim()
        .to_owned();
    let site = Site {
        machines,
        members,
        application,
        password,
    };
    site.wait_until_healthy()?;
    Ok(site)
}

fn declare_slot(site: &Site) -> Result<()> {
    site.sql("ALTER ROLE app REPLICATION")?;
    site.ctl("settings set parameters.wal_level=logical")?;
    // A member may not have reported yet that it needs a restart.
    eventually("every member has the new wal_level", || {
        site.ctl("restart --pending")?;
        for member in &site.members {
            let level = admin::psql(member, "dbname=postgres", "SHOW wal_level")?;
            ensure!(level == "logical", "{} has {level}", member.name());
        }
        Ok(())
    })?;
    site.wait_until_healthy()?;
    site.ctl(&format!(
        "settings set 'slots.{SLOT}=logical app test_decoding'"
    ))?;
    eventually("the slot is consistent", || {
        let slots = site.sql(
            "SELECT slot_name FROM pg_replication_slots WHERE confirmed_flush_lsn IS NOT NULL",
        )?;
        ensure!(slots == SLOT, "the logical slots are {slots:?}");
        Ok(())
    })
}

#[test]
fn frameworks_migrate_and_recover_from_a_switchover_and_a_power_cut() -> Result<()> {
    let site = install()?;
    declare_slot(&site)?;
    cluster_tests::applications::trust(&site.application, site.primary()?)?;
    let frameworks = Frameworks::start(&site.application, &site.password, SLOT, |form| {
        site.ctl(&format!("dsn --dbname app --user app --form {form}"))
    })?;
    let check = || {
        frameworks
            .wait_for_commits()
            .and_then(|()| frameworks.require_rows())
    };
    check().context("at the start")?;

    // The standbys of a healthy cluster have usable copies of the slot.
    site.wait_until_healthy()?;
    site.ctl("switchover")?;
    check().context("after a switchover")?;

    site.wait_until_healthy()?;
    site.primary()?.power_off_silently()?;
    check().context("after a power cut")?;
    site.machines.finish()
}
