//! This host's identifiers and network interfaces.

use std::io;
use std::net::IpAddr;
use std::path::Path;

use cluster_core::features::membership::own_address::{Interface, Machine};

/// The files by which systemd, Podman and Docker mark a container.
const CONTAINER_MARKS: [&str; 3] = [
    "/run/systemd/container",
    "/run/.containerenv",
    "/.dockerenv",
];

/// The identifiers of this host. Only root can read that of the firmware.
pub fn machine() -> Machine {
    let read = |path: &str| {
        let text = std::fs::read_to_string(path).ok()?;
        Some(text.trim().to_owned()).filter(|id| !id.is_empty())
    };
    // A container shares the firmware with its copies.
    let is_container = CONTAINER_MARKS.iter().any(|it| Path::new(it).exists());
    Machine {
        id: read("/etc/machine-id"),
        firmware_id: read("/sys/class/dmi/id/product_uuid").filter(|_| !is_container),
    }
}

/// The network interfaces.
///
/// # Errors
/// The kernel could not be asked.
pub fn interfaces() -> io::Result<Vec<Interface>> {
    let networks = cluster_pooler::services::interfaces()?;
    let mut interfaces: Vec<Interface> = Vec::new();
    for entry in nix::ifaddrs::getifaddrs()? {
        // An interface's link comes before its addresses.
        if interfaces.iter().all(|it| it.name != entry.interface_name) {
            let own = networks.iter().filter(|it| it.0 == entry.interface_name);
            interfaces.push(Interface {
                networks: own.map(|it| it.1).collect(),
                hardware: entry.address.and_then(|it| it.as_link_addr()?.addr()),
                name: entry.interface_name,
            });
        }
    }
    Ok(interfaces)
}

/// Whether this host is known to have `ip`. Binding to it would prove nothing with `ip_nonlocal_bind`.
pub fn has_address(ip: IpAddr) -> bool {
    let networks = cluster_pooler::services::interfaces().unwrap_or_default();
    ip.is_loopback() || networks.iter().any(|it| it.1.addr() == ip)
}
