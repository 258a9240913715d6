//! Decides whether a host that has lost its configured address may take another one by itself.
//!
//! A copy of a host has all its files, so the proof of identity is what a copy does not get: the
//! hardware address of the interface, and the identifier in the firmware. The cluster cannot tell the
//! two apart while the original is off.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

/// The identifiers of a host, as far as it has them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Machine {
    /// The machine ID. It is a file, so it proves nothing unless it differs.
    pub id: Option<String>,
    /// The SMBIOS UUID, which a hypervisor chooses for each virtual machine.
    pub firmware_id: Option<String>,
}

/// A network interface.
#[derive(Clone, Debug)]
pub struct Interface {
    /// Its name.
    pub name: String,
    /// Its Ethernet address.
    pub hardware: Option<[u8; 6]>,
    /// Its IP addresses, each with its prefix length.
    pub networks: Vec<IpNet>,
}

impl Interface {
    /// The hardware address, unless it is derived from the IP address, as by Google Cloud and Docker.
    fn identity(&self) -> Option<[u8; 6]> {
        let hardware = self.hardware?;
        let is_derived = self.networks.iter().any(|network| match network.addr() {
            IpAddr::V4(ip) => hardware.ends_with(&ip.octets()),
            IpAddr::V6(_) => false,
        });
        (!is_derived && hardware != [0; 6]).then_some(hardware)
    }
}

/// The machine and interface that last had a member's address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Assignment {
    address: IpAddr,
    prefix_length: u8,
    machine: Machine,
    interface: String,
    hardware: Option<[u8; 6]>,
    /// Addresses that have another purpose, and so never replace the member's.
    others: BTreeSet<IpAddr>,
}

impl Assignment {
    /// The current assignment of `address`, if an interface has it. `vips` move between hosts.
    pub fn find(
        address: IpAddr,
        machine: &Machine,
        interfaces: &[Interface],
        vips: &[IpAddr],
    ) -> Option<Assignment> {
        interfaces.iter().find_map(|interface| {
            let own = interface.networks.iter().find(|it| it.addr() == address)?;
            let all = interface.networks.iter().map(IpNet::addr);
            let all = all.chain(vips.iter().copied());
            Some(Assignment {
                address,
                prefix_length: own.prefix_len(),
                machine: machine.clone(),
                interface: interface.name.clone(),
                hardware: interface.identity(),
                others: all.filter(|it| *it != address).collect(),
            })
        })
    }

    /// The address that has replaced this one.
    fn successor(&self, machine: &Machine, interfaces: &[Interface]) -> Result<IpAddr, Obstacle> {
        let interface = interfaces.iter().find(|it| it.name == self.interface);
        let interface = interface.ok_or(Obstacle::NoAddress)?;
        let mut new = interface.networks.iter().filter(|it| self.may_become(it));
        let address = new.next().ok_or(Obstacle::NoAddress)?.addr();
        if *machine != self.machine || interface.identity() != self.hardware {
            Err(Obstacle::OtherMachine)
        } else if self.hardware.is_none() && machine.firmware_id.is_none() {
            Err(Obstacle::NoIdentity)
        } else if new.next().is_some() {
            Err(Obstacle::SeveralAddresses)
        } else {
            Ok(address)
        }
    }

    /// Another prefix length marks an address of another kind, such as a VIP or a temporary one.
    fn may_become(&self, network: &IpNet) -> bool {
        let is_usable = match network.addr() {
            IpAddr::V4(ip) => self.address.is_ipv4() && !ip.is_link_local(),
            IpAddr::V6(ip) => self.address.is_ipv6() && !ip.is_unicast_link_local(),
        };
        is_usable
            && network.prefix_len() == self.prefix_length
            && !self.others.contains(&network.addr())
    }
}

/// Why a host does not take a new address by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Obstacle {
    /// The interface has no new address of the same kind.
    #[error("its interface has no new address with the same prefix length")]
    NoAddress,
    /// The interface has more than one.
    #[error("its interface has several new addresses")]
    SeveralAddresses,
    /// An identifier of the host has changed.
    #[error("its machine ID or hardware has changed too, so it may be a copy")]
    OtherMachine,
    /// The host has no identifier that a copy would lack.
    #[error("it has no hardware identifier that distinguishes it from a copy")]
    NoIdentity,
}

/// What has become of a member's configured address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Placement {
    /// The host has it, or is not known to have had it, as behind NAT.
    Unchanged,
    /// The same machine now has this address instead.
    Replaced(IpAddr),
    /// The host has lost it, and needs an operator.
    Lost(Obstacle),
}

/// What has become of `address`. `last` is the latest assignment that the cluster has accepted.
pub fn placement(
    address: IpAddr,
    last: Option<&Assignment>,
    machine: &Machine,
    interfaces: &[Interface],
) -> Placement {
    let is_assigned = Assignment::find(address, machine, interfaces, &[]).is_some();
    match last.filter(|last| last.address == address && !is_assigned) {
        Some(last) => last
            .successor(machine, interfaces)
            .map_or_else(Placement::Lost, Placement::Replaced),
        None => Placement::Unchanged,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CARD: Option<[u8; 6]> = Some([2, 0, 0, 0, 0, 1]);

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    fn interface(name: &str, hardware: Option<[u8; 6]>, networks: &str) -> Interface {
        let networks = networks.split_whitespace();
        Interface {
            name: name.to_owned(),
            hardware,
            networks: networks.map(|it| it.parse().unwrap()).collect(),
        }
    }

    fn machine(id: &str, firmware_id: Option<&str>) -> Machine {
        Machine {
            id: Some(id.to_owned()),
            firmware_id: firmware_id.map(str::to_owned),
        }
    }

    /// A host at 10.0.0.1 with a second address, in a cluster with the VIP 10.0.0.100.
    fn assignment(machine: &Machine, hardware: Option<[u8; 6]>) -> Assignment {
        let interfaces = [interface("eth0", hardware, "10.0.0.1/24 10.0.0.2/24")];
        Assignment::find(ip("10.0.0.1"), machine, &interfaces, &[ip("10.0.0.100")]).unwrap()
    }

    #[test]
    fn only_one_new_address_of_the_same_interface_and_kind_replaces_the_old_one() {
        let host = machine("a", None);
        let last = assignment(&host, CARD);
        let (replaced, none) = (
            Placement::Replaced(ip("10.0.1.9")),
            Placement::Lost(Obstacle::NoAddress),
        );
        let several = Placement::Lost(Obstacle::SeveralAddresses);
        for (networks, expected) in [
            ("10.0.0.1/24 10.0.1.9/24", Placement::Unchanged),
            ("10.0.1.9/24", replaced),
            ("10.0.0.2/24 10.0.0.100/24 10.0.1.9/24", replaced),
            ("", none),
            ("10.0.0.2/24 10.0.0.100/24 10.0.0.7/32", none),
            ("169.254.0.1/24 fd00::1/24", none),
            ("10.0.1.8/24 10.0.1.9/24", several),
        ] {
            let now = [
                interface("eth1", None, "192.0.2.1/24"),
                interface("eth0", CARD, networks),
            ];
            let found = placement(ip("10.0.0.1"), Some(&last), &host, &now);
            assert_eq!(found, expected, "{networks}");
        }
    }

    #[test]
    fn only_the_same_hardware_takes_a_new_address() {
        let moved = |before: (&Machine, _), after: (&Machine, _)| {
            let last = assignment(before.0, before.1);
            let now = [interface("eth0", after.1, "10.0.0.9/24")];
            placement(ip("10.0.0.1"), Some(&last), after.0, &now)
        };
        let (virtual_machine, container) = (machine("a", Some("x")), machine("a", None));
        let (original, copy) = (
            (&virtual_machine, CARD),
            Placement::Lost(Obstacle::OtherMachine),
        );
        assert_eq!(moved(original, (&machine("b", Some("x")), CARD)), copy);
        assert_eq!(moved(original, (&machine("a", Some("y")), CARD)), copy);
        assert_eq!(moved(original, (&virtual_machine, Some([4; 6]))), copy);

        let [old, new] = [1, 9].map(|last| Some([0x42, 1, 10, 0, 0, last]));
        assert_eq!(
            moved((&virtual_machine, old), (&virtual_machine, new)),
            Placement::Replaced(ip("10.0.0.9"))
        );
        assert_eq!(
            moved((&container, old), (&container, new)),
            Placement::Lost(Obstacle::NoIdentity)
        );
    }

    #[test]
    fn an_address_that_the_host_never_had_has_not_changed() {
        let host = machine("a", Some("x"));
        let (now, public) = ([interface("eth0", CARD, "10.0.0.9/24")], ip("192.0.2.1"));
        assert_eq!(Assignment::find(public, &host, &now, &[]), None);
        for last in [None, Some(&assignment(&host, CARD))] {
            assert_eq!(placement(public, last, &host, &now), Placement::Unchanged);
        }
    }
}
