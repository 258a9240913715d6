//! A host that is cut off, or returns, while it still has an address leaves that address to its successor.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use cluster_tests::applications::Applications;
use cluster_tests::debian::Machine;
use cluster_tests::faults::network::Cut;
use cluster_tests::{WAIT_TIMEOUT, wait_until};

use super::{NAMES, PRIMARY_VIP, READ_VIP, Site, VIP, eventually, expect_errors};

/// Shorter than the delay after which a new holder repeats its announcement in any case.
const ANNOUNCEMENT_LIMIT: Duration = Duration::from_secs(5);

type Action = fn(&Machine) -> Result<()>;

fn hardware_address(host: &Machine) -> Result<String> {
    Ok(host.sh("cat /sys/class/net/eth0/address")?.trim().into())
}

fn has_address(host: &Machine, vip: &str) -> Result<bool> {
    Ok(!host.sh(&format!("ip -o address show to {vip}"))?.is_empty())
}

/// Returns the member that takes `vip` from `old`, and the third one.
fn wait_for_successor<'a>(
    site: &'a Site,
    old: &Machine,
    vip: &str,
) -> Result<(&'a Machine, &'a Machine)> {
    let others = Vec::from_iter(site.members.iter().filter(|it| it.name() != old.name()));
    let index = wait_until("another holder", WAIT_TIMEOUT, || {
        let holds = |host: &&Machine| has_address(host, vip).unwrap_or(false);
        others.iter().position(holds).ok_or("none".to_owned())
    })?;
    Ok((others[index], others[1 - index]))
}

/// Takes the holder of `vip` away only until another host has the address.
fn interrupt_holder(
    site: &Site,
    applications: &Applications,
    vip: &str,
    [begin, end]: [Action; 2],
) -> Result<()> {
    let old = site.holder(vip)?;
    let old_hardware = hardware_address(old)?;
    begin(old)?;
    let (new, bystander) = wait_for_successor(site, old, vip)?;
    applications.wait_for_commits()?;
    let mark = applications.mark();
    // Like a client that could still reach the old holder, and has learned its hardware address.
    bystander.sh(&format!(
        "ip neigh replace {vip} lladdr {old_hardware} dev eth0 nud reachable"
    ))?;
    end(old)?;

    eventually("one holder", || site.holder(vip).map(drop))?;
    let winner = hardware_address(site.holder(vip)?)?;
    wait_until(
        "the holder announces the address",
        ANNOUNCEMENT_LIMIT,
        || match bystander.sh(&format!("ip neigh show {vip}")) {
            Ok(entry) if entry.contains(&winner) => Ok(()),
            other => Err(format!("{other:?}")),
        },
    )?;
    site.wait_until_healthy()?;
    let (holder, new) = (site.holder(vip)?.name(), new.name());
    ensure!(holder == new, "it has moved again, from {new} to {holder}");
    expect_errors(applications, &mark, 0, "the old holder returns")
}

/// In one of two consecutive moves, the old holder has the higher configured priority.
#[test]
fn an_address_stays_with_its_new_holder_when_the_old_one_returns() -> Result<()> {
    let site = Site::with_addresses(&NAMES)?;
    let applications = site.through_vip()?;
    let faults: [(&str, [Action; 2]); 2] = [
        ("cut off", [|it| it.cut(&Cut::All), Machine::heal]),
        ("frozen", [|it| it.host().freeze(), |it| it.host().thaw()]),
    ];
    for vip in [VIP, READ_VIP] {
        for (fault, actions) in faults {
            interrupt_holder(&site, &applications, vip, actions)
                .with_context(|| format!("the holder of {vip} is {fault}"))?;
        }
    }
    applications.finish()?;
    site.machines.finish()
}

/// A firewall stops IP packets, but not ARP. The holder is cut off soon after it has taken the address,
/// while it has an announcement to repeat.
#[test]
fn a_holder_that_is_cut_off_does_not_draw_clients_away_from_its_successor() -> Result<()> {
    let site = Site::with_addresses(&NAMES)?;
    site.ctl("switchover --yes")?;
    site.wait_until_healthy()?;
    let old = site.holder(PRIMARY_VIP)?;
    let old_hardware = hardware_address(old)?;
    old.cut(&Cut::All)?;
    let (new, bystander) = wait_for_successor(&site, old, PRIMARY_VIP)?;
    let new_hardware = hardware_address(new)?;
    let learn = |host: &Machine, hardware: &str| {
        host.sh(&format!(
            "ip neigh replace {PRIMARY_VIP} lladdr {hardware} dev eth0 nud stale"
        ))
    };
    let show = format!("ip neigh show {PRIMARY_VIP}");
    learn(bystander, &new_hardware)?;

    let mut entries = BTreeSet::new();
    eventually("the old holder releases the address", || {
        entries.insert(bystander.sh(&show)?);
        if has_address(old, PRIMARY_VIP)? {
            // Like a client whose ARP request the old holder has answered first.
            learn(&site.application, &old_hardware)?;
            bail!("it has the address");
        }
        Ok(())
    })?;
    ensure!(
        entries.iter().all(|it| it.contains(&new_hardware)),
        "{entries:?}"
    );
    eventually("the successor announces the address again", || {
        let entry = site.application.sh(&show)?;
        ensure!(entry.contains(&new_hardware), "{entry}");
        Ok(())
    })?;
    old.heal()?;
    site.wait_until_healthy()?;
    site.machines.finish()
}
