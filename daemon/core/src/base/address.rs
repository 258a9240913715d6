//! A network address: an IPv4 address, an IPv6 address or a host name, with a port.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};
use std::str::FromStr;

/// `host:port`, or `[host]:port` for IPv6. Parsing never resolves a name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Address {
    host: String,
    port: u16,
}

/// Text that is not an [`Address`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{0}` is not an address (write it as \"host:port\", or \"[::1]:port\" for IPv6)")]
pub struct InvalidAddress(String);

impl Address {
    /// Combines a host and a port. An IPv6 host may be given with or without brackets.
    ///
    /// # Errors
    ///
    /// The host is neither an IP address nor a name, or the port is 0.
    pub fn new(host: &str, port: u16) -> Result<Address, InvalidAddress> {
        let bare = without_brackets(host);
        if port == 0 || !(is_name(bare) || is_ipv6(bare)) {
            return Err(InvalidAddress(format!("{host}:{port}")));
        }
        Ok(Address {
            host: bare.to_owned(),
            port,
        })
    }

    /// Parses an address whose port may be omitted.
    ///
    /// # Errors
    /// The text is neither an address nor a host.
    pub fn with_default_port(text: &str, port: u16) -> Result<Address, InvalidAddress> {
        Address::new(text, port).or_else(|_| text.parse())
    }

    /// The host without brackets, as libpq, TLS and the resolver expect it.
    pub fn host(&self) -> &str {
        &self.host
    }

    /// The port.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// The host's IP address, or `None` if the host must be resolved first.
    pub fn ip(&self) -> Option<IpAddr> {
        self.host.parse().ok().as_ref().map(IpAddr::to_canonical)
    }

    /// The same host with another port.
    #[must_use]
    pub fn with_port(&self, port: u16) -> Address {
        Address {
            host: self.host.clone(),
            port,
        }
    }
}

impl FromStr for Address {
    type Err = InvalidAddress;

    fn from_str(text: &str) -> Result<Address, InvalidAddress> {
        text.rsplit_once(':')
            // Without brackets, the last group of an IPv6 address would be mistaken for the port.
            .filter(|(host, _)| host.starts_with('[') || !host.contains(':'))
            .and_then(|(host, port)| Address::new(host, port.parse().ok()?).ok())
            .ok_or_else(|| InvalidAddress(text.to_owned()))
    }
}

impl fmt::Display for Address {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(out, "[{}]:{}", self.host, self.port)
        } else {
            write!(out, "{}:{}", self.host, self.port)
        }
    }
}

/// Removes the brackets around an IPv6 host. Any other text is returned unchanged.
pub fn without_brackets(host: &str) -> &str {
    host.strip_prefix('[')
        .and_then(|rest| rest.strip_suffix(']'))
        .unwrap_or(host)
}

/// Also true for IPv4. Excludes everything with a meaning in a URL, a conninfo or `pg_hba.conf`.
fn is_name(host: &str) -> bool {
    let is_allowed = |c: char| c.is_alphanumeric() || ".-_".contains(c);
    !host.is_empty() && host.chars().all(is_allowed)
}

fn is_ipv6(host: &str) -> bool {
    match host.split_once('%') {
        Some((ip, zone)) => ip.parse::<Ipv6Addr>().is_ok() && is_name(zone),
        None => host.parse::<Ipv6Addr>().is_ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_round_trip() {
        for (text, host, ip) in [
            ("10.0.0.1:5432", "10.0.0.1", Some("10.0.0.1")),
            ("[fd00::1]:5432", "fd00::1", Some("fd00::1")),
            (
                "[::ffff:10.0.0.1]:5432",
                "::ffff:10.0.0.1",
                Some("10.0.0.1"),
            ),
            ("[fe80::1%eth0]:5432", "fe80::1%eth0", None),
            ("db_1.example.:5432", "db_1.example.", None),
        ] {
            let address: Address = text.parse().expect(text);
            assert_eq!((address.host(), address.port()), (host, 5432));
            assert_eq!(address.ip().map(|ip| ip.to_string()).as_deref(), ip);
            assert_eq!(address.to_string(), text);
            assert_eq!(
                Address::with_default_port(host, 5432).as_ref(),
                Ok(&address)
            );
            assert_eq!(Address::with_default_port(text, 1), Ok(address));
        }
    }

    #[test]
    fn malformed_addresses_are_rejected() {
        let texts = "db1|:1|db1:|db1:0|db1:70000|::1:80|[::1]|[::1:80|[]:80|[:::]:80|http://db1:80|a,b:80|a b:80|@a:80";
        for text in texts.split('|') {
            assert!(text.parse::<Address>().is_err(), "{text}");
        }
    }
}
