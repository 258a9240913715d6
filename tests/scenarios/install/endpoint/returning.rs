//! A host that returns while it still has an address leaves that address to its successor.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use cluster_tests::applications::Applications;
use cluster_tests::debian::Machine;
use cluster_tests::faults::network::Cut;
use cluster_tests::{WAIT_TIMEOUT, wait_until};

use super::{NAMES, READ_VIP, Site, VIP, eventually, expect_errors};

/// Shorter than the delay after which a new holder repeats its announcement in any case.
const ANNOUNCEMENT_LIMIT: Duration = Duration::from_secs(5);

type Action = fn(&Machine) -> Result<()>;

fn hardware_address(host: &Machine) -> Result<String> {
    Ok(host.sh("cat /sys/class/net/eth0/address")?.trim().into())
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
    let others = Vec::from_iter(site.members.iter().filter(|it| it.name() != old.name()));
    begin(old)?;
    let show = format!("ip -o address show to {vip}");
    let index = wait_until("another holder", WAIT_TIMEOUT, || {
        let holds = |host: &&Machine| host.sh(&show).is_ok_and(|it| !it.is_empty());
        others.iter().position(holds).ok_or("none".to_owned())
    })?;
    let (new, bystander) = (others[index], others[1 - index]);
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
