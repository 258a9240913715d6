//! This host's name, address and subnet.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs as _, UdpSocket};

use cluster_core::MemberName;
use cluster_core::base::address::Address;
use cluster_host::system;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::args::HostArgs;
use super::{GRPC_PORT, process, usage};
use crate::exit::CliError;

/// An element of `ip -json address`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Interface {
    ifname: String,
    addr_info: Vec<Assigned>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Assigned {
    local: Option<IpAddr>,
    prefixlen: u32,
    scope: String,
    /// An IPv6 privacy address, which changes daily.
    temporary: bool,
}

/// An element of `ip -json route`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Route {
    dev: String,
    prefsrc: Option<IpAddr>,
}

/// The name of this member: `--name`, or the short host name.
pub fn member_name(args: &HostArgs) -> Result<String, CliError> {
    let name = args.name.clone().unwrap_or_else(system::short_host_name);
    match name.parse::<MemberName>() {
        Ok(_) => Ok(name),
        Err(error) => Err(usage(format!("{error}; choose another with --name"))),
    }
}

/// Formats `host:port`, with brackets around an IPv6 address.
pub fn endpoint(host: &str, port: u16) -> String {
    Address::new(host, port).map_or_else(|_| format!("{host}:{port}"), |it| it.to_string())
}

/// The host at which others reach this one: `--address`, the address from which this host reaches
/// `towards`, that of the default route, or the only one.
pub fn address(args: &HostArgs, towards: Option<&str>) -> Result<String, CliError> {
    if let Some(given) = &args.address {
        let address = Address::new(given, GRPC_PORT).ok();
        let address = address.filter(|it| !it.ip().is_some_and(|ip| ip.is_unspecified()));
        return address.map(|it| it.host().to_owned()).ok_or_else(|| {
            usage(format!(
                "--address: `{given}` is not the IP address or name of a host (omit any port)"
            ))
        });
    }
    if let Some(source) = towards.and_then(source_towards) {
        return Ok(source.to_string());
    }
    let mut routes: Vec<Route> = ip(&["-4", "route", "show", "default"])?;
    if routes.is_empty() {
        routes = ip(&["-6", "route", "show", "default"])?;
    }
    let interfaces: Vec<Interface> = ip(&["address", "show", "up"])?;
    choose(&interfaces, routes.first()).map(|ip| ip.to_string())
}

/// The network of the interface that has this address, in CIDR notation.
pub fn subnet(host: &str) -> Result<String, CliError> {
    let resolved = (host, GRPC_PORT).to_socket_addrs().into_iter().flatten();
    let own: Vec<IpAddr> = resolved.map(|address| address.ip()).collect();
    let interfaces: Vec<Interface> = ip(&["address", "show"])?;
    let mut assigned = interfaces.iter().flat_map(|it| &it.addr_info);
    let found = assigned.find_map(|it| {
        let ip = it.local.filter(|ip| own.contains(ip))?;
        Some(network(ip, it.prefixlen))
    });
    found.ok_or_else(|| {
        usage(format!(
            "no interface of this host has the address of {host}, so its subnet is unknown; name \
             the clients' networks with --allow"
        ))
    })
}

/// Normalizes `ADDRESS[/LENGTH]` for `pg_hba.conf`.
pub fn parse_network(text: &str) -> Option<String> {
    let (address, length) = match text.trim().split_once('/') {
        Some((address, length)) => (address, Some(length)),
        None => (text.trim(), None),
    };
    let ip: IpAddr = address.parse().ok()?;
    let longest = if ip.is_ipv4() { 32 } else { 128 };
    let length: u32 = length.map_or(Some(longest), |length| length.parse().ok())?;
    (length <= longest).then(|| network(ip, length))
}

fn network(ip: IpAddr, length: u32) -> String {
    let first = match ip {
        IpAddr::V4(ip) => {
            let hosts = u32::MAX.checked_shr(length).unwrap_or(0);
            IpAddr::from(Ipv4Addr::from_bits(ip.to_bits() & !hosts))
        }
        IpAddr::V6(ip) => {
            let hosts = u128::MAX.checked_shr(length).unwrap_or(0);
            IpAddr::from(Ipv6Addr::from_bits(ip.to_bits() & !hosts))
        }
    };
    format!("{first}/{length}")
}

/// Connecting a UDP socket selects a route and sends nothing.
fn source_towards(endpoint: &str) -> Option<IpAddr> {
    endpoint.to_socket_addrs().ok()?.find_map(|remote| {
        let any = match remote {
            SocketAddr::V4(_) => "0.0.0.0:0",
            SocketAddr::V6(_) => "[::]:0",
        };
        let socket = UdpSocket::bind(any).ok()?;
        socket.connect(remote).ok()?;
        Some(socket.local_addr().ok()?.ip())
    })
}

fn ip<T: DeserializeOwned>(arguments: &[&str]) -> Result<Vec<T>, CliError> {
    let output = process::run(process::command("ip").arg("-json").args(arguments));
    let parsed = output.and_then(|text| {
        let text = if text.is_empty() { "[]" } else { text.as_str() };
        serde_json::from_str::<Vec<T>>(text).map_err(CliError::unexpected)
    });
    parsed.map_err(|error| {
        usage(format!(
            "could not list this host's addresses ({}); install iproute2, or pass --address (and \
             --allow to init)",
            error.message
        ))
    })
}

fn choose(interfaces: &[Interface], default: Option<&Route>) -> Result<IpAddr, CliError> {
    if let Some(source) = default.and_then(|route| route.prefsrc) {
        return Ok(source);
    }
    let usable = |device: Option<&str>| -> Vec<IpAddr> {
        let mut found: Vec<IpAddr> = interfaces
            .iter()
            .filter(|it| device.is_none_or(|device| it.ifname == device))
            .flat_map(|it| &it.addr_info)
            .filter(|it| it.scope == "global" && !it.temporary)
            .filter_map(|it| it.local)
            .collect();
        if found.iter().any(IpAddr::is_ipv4) {
            found.retain(IpAddr::is_ipv4);
        }
        found
    };
    if let Some(first) = default.and_then(|route| usable(Some(&route.dev)).first().copied()) {
        return Ok(first);
    }
    match usable(None).as_slice() {
        [only] => Ok(*only),
        [] => Err(usage("this host has no network address; pass --address")),
        several => {
            let several: Vec<String> = several.iter().map(ToString::to_string).collect();
            Err(usage(format!(
                "this host has several addresses ({}) and no default route; choose one with \
                 --address",
                several.join(", ")
            )))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_is_that_of_the_default_route_or_the_only_one() {
        let interfaces: Vec<Interface> = serde_json::from_str(
            r#"[{"ifname":"lo","addr_info":[{"local":"127.0.0.1","prefixlen":8,"scope":"host"}]},
                {},
                {"ifname":"eth0","addr_info":[{"local":"fd00::7","prefixlen":64,"scope":"global"},
                  {"local":"10.0.0.7","prefixlen":24,"scope":"global"},
                  {"local":"fe80::1","prefixlen":64,"scope":"link"}]},
                {"ifname":"eth1","addr_info":[{"local":"10.1.0.7","prefixlen":16,"scope":"global"}]}]"#,
        )
        .unwrap();
        let chosen = |count: usize, route: Option<&Route>| {
            choose(&interfaces[..count], route).map(|ip| ip.to_string())
        };
        assert!(chosen(2, None).is_err());
        assert_eq!(chosen(3, None).unwrap(), "10.0.0.7");
        let error = chosen(4, None).unwrap_err();
        assert!(error.message.contains("10.0.0.7, 10.1.0.7"), "{error}");
        let route: Route = serde_json::from_str(r#"{"dst":"default","dev":"eth1"}"#).unwrap();
        assert_eq!(chosen(4, Some(&route)).unwrap(), "10.1.0.7");
    }

    #[test]
    fn networks_are_normalized_and_other_text_is_refused() {
        for (text, expected) in [
            ("10.1.2.3/24", "10.1.2.0/24"),
            (" 10.1.2.3 ", "10.1.2.3/32"),
            ("10.1.2.3/0", "0.0.0.0/0"),
            ("fd00::7/64", "fd00::/64"),
            ("::1", "::1/128"),
        ] {
            assert_eq!(parse_network(text).as_deref(), Some(expected));
        }
        for text in ["", "all", "10.0.0.0/33", "10.0.0.0/", "10.0.0.0/8 trust"] {
            assert_eq!(parse_network(text), None, "{text}");
        }
    }
}
