//! A rolling upgrade of the package from 0.4.0, while applications use the endpoint.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use cluster_tests::applications::Applications;
use cluster_tests::cluster::host::Host;
use cluster_tests::debian::admin::{self, archive_wal, ctl};
use cluster_tests::debian::{Machine, PACKAGE};

use super::planned::unnoticed;
use super::{NAMES, Site, VIP, eventually, faults};

const COMMIT: &str = "40f93d7a";
const INSTALL: &str = "DEBIAN_FRONTEND=noninteractive apt-get install -qy --no-install-recommends";
const REPOSITORY: &str = "/srv/shared/backups";
const RELEASED_PACKAGE: &str = "/srv/shared/released.deb";
const BINARIES: [&str; 4] = [
    "clusterd",
    "clusterd-guard",
    "clusterctl",
    "clusterd-backup",
];
const UNITS: [&str; 8] = [
    "clusterd-attach.service",
    "clusterd-vip@.service",
    "clusterd.service",
    "clusterd-guard.service",
    "clusterd-endpoint.socket",
    "clusterd-endpoint@.service",
    "clusterd-pooler.service",
    "clusterd-vip.service",
];

/// Builds [`RELEASED_PACKAGE`] from the current one, with the binaries and units of the release.
fn build_released_package(site: &Site) -> Result<()> {
    let variable = "MATRIARCH_PROGRAMS_0_4_0";
    let binaries = PathBuf::from(std::env::var_os(variable).context(variable)?);
    let host = &site.application;
    host.sh(&format!(
        "cd /srv/shared; dpkg-deb --raw-extract {PACKAGE} released
         rm released/DEBIAN/md5sums released/lib/systemd/system/*
         sed -i 's/^Version: .*/Version: 0.4.0/' released/DEBIAN/control"
    ))?;
    let stage = site.machines.shared().join("released");
    for name in BINARIES {
        fs::copy(binaries.join(name), stage.join("usr/bin").join(name))?;
    }
    for unit in UNITS {
        let mut show = Command::new("git");
        show.args(["-c", "safe.directory=*", "show"])
            .arg(format!("{COMMIT}:config/{unit}"));
        let text = Host::run(show)?;
        fs::write(stage.join("lib/systemd/system").join(unit), text + "\n")?;
    }
    host.sh(&format!(
        "cd /srv/shared; dpkg-deb -Znone --build released {RELEASED_PACKAGE}; rm -r released"
    ))
    .map(drop)
}

fn start_released_cluster() -> Result<Site> {
    let mut site = Site::boot_with(&NAMES, &format!("{INSTALL} postgresql"))?;
    build_released_package(&site)?;
    for host in site.members.iter().chain([&site.application]) {
        host.sh(&format!(
            "{INSTALL} {RELEASED_PACKAGE}; clusterd --version | grep -F 0.4.0"
        ))?;
    }
    let first = &site.members[0];
    ctl(first, &format!("init --address {}", first.address()))?;
    for member in &site.members[1..] {
        admin::join(member, member.name(), first)?;
    }
    site.ctl(&format!("endpoint enable --vip {VIP}"))?;
    first.sh(&format!("install -d -o postgres -g postgres {REPOSITORY}"))?;
    site.ctl(&format!("backup enable {REPOSITORY}"))?;
    site.password = first
        .sh("cat /etc/clusterd/app-password")?
        .trim()
        .to_owned();
    site.wait_until_healthy()?;
    Ok(site)
}

fn runs_installed_binary(host: &Machine, unit: &str) -> Result<bool> {
    let path = host.sh(&format!(
        "readlink /proc/$(systemctl show -P MainPID {unit})/exe"
    ))?;
    Ok(path.trim() == format!("/usr/bin/{unit}"))
}

/// A backup on `host` is verified, and restores a row that was written after it.
fn require_backups(site: &Site, host: &Machine, row: usize) -> Result<()> {
    site.ctl(&format!("backup create --member {}", host.name()))?;
    site.sql(&format!("INSERT INTO steps VALUES ({row})"))?;
    archive_wal(site.primary()?)?;
    site.ctl("backup verify")?;
    let restored = admin::read_restored(host, &format!("--repository {REPOSITORY}"), |copy| {
        admin::psql(
            host,
            &format!("{copy} dbname=app"),
            "SELECT count(*) FROM steps",
        )
    })?;
    ensure!(restored == row.to_string(), "{restored} of {row} rows");
    Ok(())
}

/// The poolers have kept transaction pooling, and `doctor` says how to confirm that.
fn confirm_pool_mode(site: &Site) -> Result<()> {
    let settings = site.ctl("settings show")?;
    ensure!(
        settings.contains("pool_mode=unconfirmed-transaction"),
        "{settings}"
    );
    let findings = || site.members[0].sh("clusterctl doctor -o json || true");
    let commands = ["enable", "attach"].map(|it| format!("endpoint {it} --pool-mode transaction"));
    for (host, command) in [&site.members[0], &site.application]
        .into_iter()
        .zip(&commands)
    {
        ensure!(findings()?.contains(command), "{}", findings()?);
        ctl(host, command)?;
    }
    eventually("doctor no longer asks", || {
        ensure!(!findings()?.contains("--pool-mode"), "{}", findings()?);
        Ok(())
    })
}

#[test]
fn an_upgrade_from_0_4_0_keeps_the_endpoint_and_the_backups_working() -> Result<()> {
    let site = start_released_cluster()?;
    let dsn = |form| site.dsn(&format!("--pooled --form {form}"));
    let printed = [dsn("libpq")?, dsn("url")?, dsn("jdbc")?];
    let paths = [site.start(printed)?, site.start(site.attach("")?)?];
    site.sql("CREATE TABLE steps (number int)")?;
    let primary = site.primary()?;
    let mut hosts = Vec::from_iter(&site.members);
    hosts.sort_by_key(|host| host.name() == primary.name());

    for (index, host) in hosts.iter().enumerate() {
        unnoticed(&paths, &format!("the upgrade of {}", host.name()), || {
            host.sh(&format!("{INSTALL} {PACKAGE}"))?;
            ensure!(runs_installed_binary(host, "clusterd")?, "no new daemon");
            site.wait_until_healthy()?;
            require_backups(&site, host, index + 1)
        })?;
    }
    ensure!(site.primary()?.name() == primary.name(), "a failover");
    unnoticed(&paths, "the upgrade of the application host", || {
        site.application
            .sh(&format!("{INSTALL} {PACKAGE}"))
            .map(drop)
    })?;

    unnoticed(&paths[..1], "the confirmation", || confirm_pool_mode(&site))?;
    paths[1].wait_for_commits()?;

    // These are the changelog's steps.
    for host in &hosts {
        unnoticed(&paths, &format!("the restart on {}", host.name()), || {
            if site.primary()?.name() == host.name() {
                site.ctl("switchover")?;
            }
            host.sh("systemctl restart clusterd-guard clusterd")?;
            ensure!(
                runs_installed_binary(host, "clusterd-guard")?,
                "no new guard"
            );
            site.wait_until_healthy()
        })?;
    }
    site.ctl("secret rotate replication-password admin-token")?;
    faults::silence_primary(&site, &paths)?;
    site.wait_until_healthy()?;
    require_backups(&site, site.primary()?, hosts.len() + 1)?;
    paths.iter().try_for_each(Applications::finish)?;
    site.machines.finish()
}
