//! Lost hosts, and broken poolers and addresses.

use anyhow::{Result, bail};
use cluster_tests::applications::Applications;
use cluster_tests::debian::Machine;
use cluster_tests::faults::network::Cut;
use cluster_tests::status::Status;
use cluster_tests::{WAIT_TIMEOUT, wait_until};

use super::{Site, VIP, expect_errors};

/// Each of a driver's two workers can have one transaction in flight.
const IN_FLIGHT: usize = 2;

/// Silences a primary that does not hold the address, so that only transactions in flight can fail.
pub(super) fn silence_primary(site: &Site, paths: &[Applications; 2]) -> Result<()> {
    if site.primary()?.name() == site.vip_holder()?.name() {
        site.ctl("switchover")?;
        site.wait_until_healthy()?;
    }
    let primary = site.primary()?;
    let marks: Vec<_> = paths.iter().map(Applications::mark).collect();
    primary.power_off_silently()?;
    paths
        .iter()
        .zip(&marks)
        .try_for_each(|(path, mark)| expect_errors(path, mark, IN_FLIGHT, "a silent host"))?;
    primary.reconnect_and_power_on()
}

/// Interrupts the links between the members, and so VRRP, while the clients still reach all of them.
pub(super) fn interrupt_links(site: &Site, seconds: u64) -> Result<()> {
    for member in &site.members {
        let others = site.members.iter().filter(|it| it.name() != member.name());
        member.cut(&Cut::Peers(
            others.map(|it| it.address().to_owned()).collect(),
        ))?;
    }
    std::thread::sleep(std::time::Duration::from_secs(seconds));
    site.members.iter().try_for_each(|member| member.heal())
}

pub(super) fn blip(site: &Site, applications: &Applications) -> Result<()> {
    let mark = applications.mark();
    interrupt_links(site, 4)?;
    site.wait_until_healthy()?;
    expect_errors(applications, &mark, 0, "a blip")
}

fn wait_for_problem(observer: &Machine, code: &str) -> Result<()> {
    wait_until(code, WAIT_TIMEOUT, || match Status::read(observer) {
        Ok(status) if status.has_problem(code) => Ok(()),
        Ok(status) => Err(status.to_string()),
        Err(error) => Err(format!("{error:#}")),
    })
}

fn wait_for_address(host: &Machine, is_held: bool) -> Result<()> {
    wait_until("the address", WAIT_TIMEOUT, || {
        match host.sh(&format!("ip -o address show to {VIP}")) {
            Ok(found) if found.is_empty() != is_held => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
}

/// Leadership leaves a member that becomes the primary.
fn place_leader(site: &Site, host: &Machine, is_leader: bool) -> Result<()> {
    let step = || {
        let status = Status::read(host)?;
        let leader = status.raft_leader()?;
        if (leader == host.name()) != is_leader || leader == site.primary()?.name() {
            site.ctl(&format!("switchover --to {leader}"))?;
            site.wait_until_healthy()?;
            bail!("it was {leader}");
        }
        Ok(())
    };
    wait_until("the Raft leader", WAIT_TIMEOUT, || {
        step().map_err(|error| format!("{error:#}"))
    })
}

#[test]
fn a_broken_pooler_or_address_shows_in_the_status_and_clients_move_on() -> Result<()> {
    let site = Site::with_endpoint()?;
    let applications = site.through_vip()?;
    blip(&site, &applications)?;

    let holder = site.vip_holder()?;
    holder.sh(
        "clusterctl local probe /endpoint; chmod -x /usr/sbin/pgbouncer; pkill -KILL -x pgbouncer",
    )?;
    wait_for_problem(holder, "endpoint")?;
    assert!(holder.sh("clusterctl local probe /endpoint").is_err());
    assert!(site.ctl("endpoint status").is_err());
    wait_for_address(holder, false)?;
    applications.wait_for_commits()?;
    holder.sh("chmod +x /usr/sbin/pgbouncer")?;
    site.wait_until_healthy()?;

    // A standby's keepalived matters before it is needed.
    holder.sh("chmod -x /usr/sbin/keepalived; systemctl stop clusterd-vip")?;
    wait_for_problem(holder, "endpoint")?;
    holder.sh("chmod +x /usr/sbin/keepalived")?;
    site.wait_until_healthy()?;

    let (other, holder) = (holder, site.vip_holder()?);
    other.sh(&format!("ip address add {VIP}/32 dev eth0"))?;
    wait_for_problem(holder, "endpoint-vip")?;
    other.sh(&format!("ip address del {VIP}/32 dev eth0"))?;
    site.wait_until_healthy()?;

    // A host that only clients can reach gives them up, whether or not it is the Raft leader.
    for is_leader in [true, false] {
        let holder = site.vip_holder()?;
        place_leader(&site, holder, is_leader)?;
        let others = site.members.iter().filter(|it| it.name() != holder.name());
        holder.cut(&Cut::Peers(
            others.map(|it| it.address().to_owned()).collect(),
        ))?;
        wait_for_address(holder, false)?;
        applications.wait_for_commits()?;
        holder.heal()?;
        site.wait_until_healthy()?;
    }

    // The pooler of a frozen daemon would keep its clients waiting after the address has moved.
    let holder = site.vip_holder()?;
    if site.primary()?.name() != holder.name() {
        site.ctl(&format!("switchover --to {}", holder.name()))?;
        site.wait_until_healthy()?;
    }
    holder.sh("systemctl freeze clusterd-guard clusterd")?;
    wait_for_address(holder, false)?;
    applications.wait_for_commits()?;
    if let Some(other) = site.members.iter().find(|it| it.name() != holder.name()) {
        let output = other.sh("clusterctl endpoint enable --yes --timeout 30s 2>&1")?;
        let warning = format!("{} is unreachable", holder.name());
        assert!(output.contains(&warning), "{output}");
    }
    holder.sh("systemctl thaw clusterd-guard clusterd")?;
    site.wait_until_healthy()?;

    let holder = site.vip_holder()?;
    holder.power_off_silently()?;
    applications.wait_for_commits()?;
    applications.finish()?;
    site.machines.finish()
}

#[test]
fn a_pooler_returns_after_its_directory_has_changed_owner() -> Result<()> {
    let site = Site::with_addresses(&["db1"])?;
    site.ctl("endpoint enable")?;
    let member = &site.members[0];
    member.sh("chown -R root: /run/clusterd-pooler; pkill -KILL -x pgbouncer")?;
    wait_until("a new pooler", WAIT_TIMEOUT, || {
        let probe = "find /run/clusterd-pooler -type s -user postgres | grep . && \
                     clusterctl local probe /endpoint";
        member.sh(probe).map_err(|error| format!("{error:#}"))
    })?;
    site.ctl("wait --healthy --timeout 2min")?;
    site.machines.finish()
}

#[test]
fn an_unwritable_claim_is_reported_also_without_a_direct_address() -> Result<()> {
    let site = Site::with_addresses(&["db1"])?;
    site.ctl("endpoint enable --no-primary-address --no-read-address")?;
    let member = &site.members[0];
    member.sh("chmod 000 /run/clusterd-pooler.claim")?;
    wait_for_problem(member, "endpoint-addresses")?;
    member.sh("chmod 644 /run/clusterd-pooler.claim")?;
    site.ctl("wait --healthy --timeout 2min")?;
    site.machines.finish()
}
