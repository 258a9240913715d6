//! Work on the hosts, from a reboot to the removal of the package.

use anyhow::{Context as _, Result, anyhow, ensure};
use cluster_tests::debian::Machine;
use cluster_tests::debian::admin::{archive_wal, ctl, psql};
use cluster_tests::status::Status;

use super::database::INSTALL_CRON;
use super::page::{Section, shell};
use super::{NAMES, Site, add_host, alarms, eventually, local_sql, require_text};

pub(super) fn move_data(site: &mut Site, page: &mut Section) -> Result<()> {
    let host = site.standby()?;
    page.text.set("db3", host.name());
    // A new clone would lack this file.
    host.sh("install -o postgres -m 600 /dev/null /var/lib/postgresql/17/main/moved")?;
    page.run(host, "maintenance on")?;
    for part in ["stop", "install", "mv", "sed", "start", "wait"] {
        page.run_unchecked(host, part)?;
    }
    page.run(host, "maintenance off")?;
    host.sh("rm /srv/postgresql/main/moved")?;
    require_text(
        &local_sql(host, "SHOW data_directory")?,
        "/srv/postgresql/main",
    )?;
    ctl(host, "wait --healthy").map(drop)
}

pub(super) fn reboot(site: &mut Site, page: &mut Section) -> Result<()> {
    for index in site.standbys_first()? {
        let host = &site.members[index];
        page.position = 0;
        page.text.set("db3", NAMES[index]);
        let is_primary = index == site.primary_index()?;
        for part in ["switchover", "wait --healthy"] {
            if is_primary {
                page.run(host, part)?;
            } else {
                page.take(part)?;
            }
        }
        for part in ["maintenance on", "apt upgrade", "may-restart"] {
            page.run(host, part)?;
        }
        // Nothing would start the container again.
        page.take("systemctl reboot")?;
        host.shut_down()?;
        site.require_writes()?;
        host.power_on()?;
        for part in ["wait --streaming", "maintenance off", "wait --healthy"] {
            page.run(host, part)?;
        }
    }
    Ok(())
}

/// Runs the page's `invite`, and puts the result into its `join`.
fn invite(page: &mut Section, member: &Machine) -> Result<()> {
    let string = member.sh(&page.take("invite")?)?;
    let join = format!("echo {} | clusterctl join", string.trim());
    page.text.set("clusterctl join", &join);
    Ok(())
}

pub(super) fn replace(site: &mut Site, page: &mut Section) -> Result<()> {
    let index = site.standby_index()?;
    let (primary, new) = (site.primary()?.clone(), site.spare.clone());
    page.text.set("db3", NAMES[index]);
    page.text.set("10.88.0.13", new.address());
    shell(&new, INSTALL_CRON)?;
    page.run(&site.members[index], "maintenance on")?;
    page.take("systemctl poweroff")?;
    site.members[index].shut_down()?;
    page.run_unchecked(&primary, "members replace")?;
    site.members[index] = new.clone();
    invite(page, &primary)?;
    page.run(&new, "join")?;
    page.run(&new, "maintenance off")?;
    alarms::update_targets(site)?;
    site.require_parameter("shared_preload_libraries", "pg_cron")?;
    ctl(&new, "webhook test chat --all-members")?;
    alarms::require_messages(site, 3)?;
    ctl(&new, "wait --healthy").map(drop)
}

/// Prefers the new host, which shows that it has all that a primary needs.
pub(super) fn prefer(site: &mut Site, page: &mut Section) -> Result<()> {
    let index = site.standby_index()?;
    let host = &site.members[index];
    page.text.set("db3", NAMES[index]);
    page.run(host, "failover_priority")?;
    page.run(host, "switchover")?;
    ensure!(
        site.primary_index()? == index,
        "another member is the primary"
    );
    let url = format!("http://{}:8008/metrics", host.address());
    require_text(
        &host.sh(&format!(
            "curl -sSf {url} | grep ^patroni_failover_priority"
        ))?,
        " 10",
    )?;
    archive_wal(host)
}

pub(super) fn explain_change(site: &mut Site, page: &mut Section) -> Result<()> {
    let history = page.run(site.standby()?, "history")?;
    let width = history.lines().map(|it| it.chars().count()).max();
    ensure!(width <= Some(120), "the history is {width:?} columns wide");
    require_text(
        &history,
        &format!("{} replaced db", NAMES[site.primary_index()?]),
    )?;
    require_text(&history, "fastest")
}

pub(super) fn add_replica(site: &mut Site, page: &mut Section) -> Result<()> {
    let new = add_host(&site.machines, "db4")?;
    shell(&new, INSTALL_CRON)?;
    invite(page, site.standby()?)?;
    page.run(&new, "join")?;
    site.members.push(new.clone());
    alarms::update_targets(site)?;
    page.run(&new, "nofailover")?;
    let any = page.run(&new, "dsn")?;
    require_text(&any, new.address())?;
    for target in [any, format!("host={}", new.address())] {
        let dsn = format!("{} {}", target.trim(), site.login);
        let read = "SELECT pg_is_in_recovery(), count(*) > 0 FROM written";
        require_text(&psql(&site.application, &dsn, read)?, "t|t")?;
    }
    eventually("db4 is neither a candidate nor synchronous", || {
        ensure!(!Status::read(&new)?.is_eligible("db4"), "it is a candidate");
        let state = format!(
            "SELECT sync_state FROM pg_stat_replication WHERE client_addr = '{}'",
            new.address()
        );
        require_text(&local_sql(site.primary()?, &state)?, "async")
    })
}

/// Does the same on all hosts at once.
fn on_all(hosts: &[Machine], act: fn(&Machine) -> Result<()>) -> Result<()> {
    std::thread::scope(|scope| {
        let threads = Vec::from_iter(hosts.iter().map(|host| scope.spawn(move || act(host))));
        threads
            .into_iter()
            .try_for_each(|it| it.join().map_err(|_| anyhow!("a thread panicked"))?)
    })
}

/// The writer keeps running, so the primary may have commits that no standby has.
pub(super) fn shut_down(site: &mut Site, page: &mut Section) -> Result<()> {
    page.run_unchecked(&site.members[0], "clusterctl stop")?;
    page.take("systemctl poweroff")?;
    on_all(&site.members, Machine::shut_down)?;
    on_all(&site.members, Machine::power_on)?;
    page.run_unchecked(&site.members[0], "clusterctl start")?;
    page.run(&site.members[0], "wait --healthy").map(drop)
}

pub(super) fn uninstall(site: &mut Site, page: &mut Section) -> Result<()> {
    let mut standbys = site.standbys_first()?;
    let primary = &site.members[standbys.pop().context("no members")?];
    page.run_unchecked(primary, "unmanage")?;
    let release = page.take("unmanage --standby")?;
    for index in standbys {
        shell(&site.members[index], &release)?;
    }
    for command in [page.take("apt-mark")?, page.take("apt purge")?] {
        for host in &site.members {
            shell(host, &command)?;
        }
    }
    for host in &site.members {
        host.sh("test ! -e /usr/bin/clusterctl; ! pgrep -l clusterd")?;
    }
    let clusters = shell(primary, "pg_lsclusters | grep standalone")?;
    require_text(&clusters, " online ")
}
