//! keepalived's configuration for the endpoint's virtual IP addresses, and the pooler's check.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use cluster_core::features::endpoint::state::setting::{AddressKind, router_id};
use cluster_pooler::services::{self, Vip, claim_file};
use ipnet::IpNet;

use crate::client::follow::Deadline;
use crate::exit::CliError;
use crate::features::status::args::Probe;
use crate::features::status::probe;
use crate::host::refused;
use crate::host::systemd::{POOLER, systemctl};

/// A restart of clusterd or PgBouncer takes less time, and must not move the address.
const PATIENCE: Duration = Duration::from_millis(3500);

/// This host's interfaces with their addresses.
pub(super) type Interfaces = [(String, IpNet)];

/// Fails if this host must not take or keep the address. A holder's pooler is stopped first: clients
/// that await a reply would never learn that the address has moved.
pub(super) async fn check(vip: IpAddr, daemon: SocketAddr) -> Result<(), CliError> {
    let is_held = || {
        let interfaces = services::interfaces().map_err(CliError::unexpected)?;
        Ok::<_, CliError>(interfaces.iter().any(|(_, network)| network.addr() == vip))
    };
    let deadline = Deadline::after(PATIENCE);
    let mut failures = 0;
    loop {
        let path = if is_held()? {
            "/endpoint?vip=held"
        } else {
            "/endpoint?vip=vacant"
        };
        let request = Probe {
            path: path.to_owned(),
            address: daemon.to_string(),
            timeout: Duration::from_secs(1),
        };
        let Err(failure) = probe::run(&request).await else {
            return Ok(());
        };
        if !is_held()? {
            return Err(failure);
        }
        // If the host has stalled, the deadline has passed during a single attempt.
        failures += 1;
        if !deadline.pause().await && failures >= 3 {
            // The stop prevents a restart, and the signal does not wait for a transaction.
            let _ = systemctl(&["stop", "--no-block", POOLER]);
            let _ = systemctl(&["kill", "--signal=KILL", POOLER]);
            let _ = systemctl(&["stop", POOLER]);
            return Err(failure);
        }
    }
}

/// The interface with the most specific network that contains `address`.
fn towards(interfaces: &Interfaces, address: IpAddr) -> Option<&(String, IpNet)> {
    let is_usable = |(name, network): &&(String, IpNet)| {
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
        network.contains(&address)
            && network.prefix_len() < network.max_prefix_len()
            && name.chars().all(is_plain)
    };
    interfaces
        .iter()
        .filter(is_usable)
        .max_by_key(|(_, network)| network.prefix_len())
}

/// The interface that gets the virtual IP address.
pub(super) fn interface(interfaces: &Interfaces, vip: IpAddr) -> Result<&str, CliError> {
    match towards(interfaces, vip) {
        Some((_, network))
            if [network.addr(), network.network(), network.broadcast()].contains(&vip) =>
        {
            Err(refused(format!(
                "{vip} is this host's own address, or is reserved in {}",
                network.trunc()
            )))
        }
        Some((name, _)) => Ok(name),
        None => Err(refused(format!(
            "this host has no interface in the network of {vip}; the database hosts must share that network, \
             or else use a load balancer"
        ))),
    }
}

/// The configuration file, and the environment file with which the unit cleans up after a crash.
pub(super) fn files(
    interfaces: &Interfaces,
    kind: AddressKind,
    vip: &Vip,
    clusterctl: &Path,
) -> Result<[String; 2], CliError> {
    let device = interface(interfaces, vip.address)?;
    let shared = vip
        .peers
        .first()
        .and_then(|peer| towards(interfaces, *peer));
    let interface = shared.map_or(device, |(name, _)| name);
    // With equal priorities, two hosts would take the address at the same moment.
    let own = shared.map(|(_, network)| network.addr());
    let rank = vip.peers.iter().filter(|peer| Some(**peer) < own).count();
    let priority = 250 - 240 * rank / (vip.peers.len() + 1);
    let peers: String = vip
        .peers
        .iter()
        .map(|peer| format!("        {peer}\n"))
        .collect();
    let source = own.or_else(|| Some(towards(interfaces, vip.address)?.1.addr()));
    let source = source.map(|ip| ip.to_string()).unwrap_or_default();
    // With IPv6, keepalived would listen only on the link-local address.
    let peers = match peers.is_empty() {
        true => peers,
        false => format!("    unicast_src_ip {source}\n    unicast_peer {{\n{peers}    }}\n"),
    };
    let election = match kind {
        // Only the cluster decides, so a late advertisement does no harm. A newer claim preempts.
        AddressKind::Primary => "priority 1\n    advert_int 0.05".to_owned(),
        // Moving the address breaks its connections, so it stays for as long as that works.
        AddressKind::Read => format!("nopreempt\n    priority {priority}\n    advert_int 0.1"),
        AddressKind::Pooler => {
            format!("nopreempt\n    priority {priority}\n    advert_int 0.4")
        }
    };
    let (address, probe, clusterctl) = (IpNet::from(vip.address), vip.probe, clusterctl.display());
    let (check, interval, fall) = match kind {
        AddressKind::Pooler => (format!("endpoint check {} {probe}", vip.address), 1, 1),
        // The claim of a daemon that has died lasts until its suspended server has been killed.
        // A slow daemon keeps its claim, and a newer epoch preempts that of one that hangs.
        AddressKind::Primary | AddressKind::Read => (
            format!("local probe /liveness --address {probe} --timeout 8s"),
            2,
            8,
        ),
    };
    // Renaming an instance would move its address in an upgrade.
    let instance = if kind == AddressKind::Pooler {
        "endpoint"
    } else {
        kind.as_str()
    };
    let config = format!(
        "# Written by clusterd. Edits are lost.
global_defs {{
    vrrp_version 3
    enable_script_security
    script_user root
    # clusterd sends the later announcements, which a holder that is cut off must omit.
    vrrp_garp_master_delay 1
    # When two holders meet, the one that yields makes the other announce the address again.
    vrrp_higher_prio_send_advert true
}}

# keepalived would ignore a check whose program is missing, hence `env`.
vrrp_script endpoint {{
    script \"/usr/bin/env {clusterctl} {check}\"
    interval {interval}
    timeout 10
    fall {fall}
    rise 1
    init_fail
}}

track_file claim {{
    file {}
}}

vrrp_instance {instance} {{
    interface {interface}
    virtual_router_id {}
    state BACKUP
    {election}
{peers}    track_file {{
        claim weight 1
    }}
    track_script {{
        endpoint
    }}
    virtual_ipaddress {{
        {address} dev {device}
    }}
}}
",
        claim_file(kind).display(),
        router_id(vip.address)
    );
    // keepalived stays bound to this host's old address across a reload. A change of this file restarts it.
    Ok([
        config,
        format!("ADDRESS={address}\nDEVICE={device}\nSOURCE={source}\n"),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_and_the_advertisements_each_use_their_own_network() {
        let all = [
            ("eth0", "10.0.0.1/24"),
            ("eth1", "10.1.0.1/16"),
            ("eth1", "10.1.0.9/32"),
        ];
        let all = all.map(|(name, network)| (name.to_owned(), network.parse().unwrap()));
        let vip = Vip {
            address: "10.1.0.9".parse().unwrap(),
            peers: vec!["10.0.0.2".parse().unwrap()],
            probe: "127.0.0.1:8008".parse().unwrap(),
        };
        let [config, _] = files(
            &all,
            AddressKind::Pooler,
            &vip,
            Path::new("/usr/bin/clusterctl"),
        )
        .unwrap();
        assert!(
            config.contains("interface eth0\n") && config.contains("10.1.0.9/32 dev eth1\n"),
            "{config}"
        );
        for address in ["10.0.0.1", "10.0.0.0", "10.0.0.255", "10.2.0.9"] {
            assert!(
                interface(&all, address.parse().unwrap()).is_err(),
                "{address}"
            );
        }
    }
}
