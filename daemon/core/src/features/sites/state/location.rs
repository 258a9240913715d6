//! Where a site is, and how a pairing follows the other site when its members or CAs change.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::{Pairing, ReportVersion};
use crate::base::address::Address;

/// The maximum length of each list of addresses.
const MAX_ADDRESSES: usize = 64;
/// The longest DNS name, with a port.
const MAX_ADDRESS_BYTES: usize = 260;
/// A site trusts two CAs during a rotation.
const MAX_CAS: usize = 4;
/// A built-in CA's certificate has less than 1 kB.
const MAX_CERTIFICATE_BYTES: usize = 8192;

/// A list of addresses in a pairing, named as the option of `site pair` that overrides it.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, strum::Display,
)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum AddressList {
    /// Where the daemons are reached.
    Peers,
    /// Where the PostgreSQL servers are reached.
    Postgres,
    /// Where those servers connect from.
    Networks,
}

impl AddressList {
    /// All lists.
    pub const ALL: [AddressList; 3] = [Self::Peers, Self::Postgres, Self::Networks];
}

/// What a site advertises about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Location {
    /// The gRPC addresses of its members.
    pub peers: Vec<String>,
    /// The PostgreSQL addresses of the members that have announced one.
    pub postgres: Vec<String>,
    /// The hosts of those addresses.
    pub networks: Vec<String>,
    /// The certificates of the built-in CAs that it trusts, as PEM.
    pub cas: Vec<String>,
    /// Whether one of its PostgreSQL servers does not present a certificate of those CAs.
    pub has_own_ssl: bool,
}

/// What a pairing needs in order to follow the other site, and to notice when it cannot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Tracking {
    /// The report from which the pairing was last updated. `None` until the other site has
    /// advertised its location; `overridden` is unknown until then.
    pub version: Option<ReportVersion>,
    /// The lists that are never updated, each with the advertised addresses that it stands for.
    pub overridden: BTreeMap<AddressList, Vec<String>>,
    /// Unused. Releases up to 0.4.0 stored this site's endpoints.
    pub own_endpoints: Vec<String>,
    /// The other site's [`Location::has_own_ssl`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_own_ssl: bool,
}

impl Pairing {
    /// The CAs that verify the other site's PostgreSQL servers, as one PEM file, if they are known.
    pub fn server_cas(&self) -> Option<String> {
        let has_own_ssl = self.tracking.as_ref().is_some_and(|it| it.has_own_ssl);
        let cas = self.other_cas.iter();
        let file: String = cas.flat_map(|ca| [ca.trim_end(), "\n"]).collect();
        (!has_own_ssl && !file.is_empty()).then_some(file)
    }

    /// Whether a list is known to hold the addresses that the other site advertises.
    pub fn uses_advertised(&self, list: AddressList) -> bool {
        let tracking = self.tracking.as_ref();
        tracking.is_some_and(|it| it.version.is_some() && !it.overridden.contains_key(&list))
    }

    /// Validates and replaces one list of the other site's addresses.
    ///
    /// # Errors
    /// The list is unusable; the pairing is unchanged.
    pub fn set_addresses(&mut self, list: AddressList, addresses: &[String]) -> Result<(), String> {
        if addresses.is_empty() || addresses.len() > MAX_ADDRESSES {
            return Err(format!("{list}: expected 1 to {MAX_ADDRESSES} addresses"));
        }
        if addresses.iter().any(|it| it.len() > MAX_ADDRESS_BYTES) {
            return Err(format!("{list}: an address is too long"));
        }
        let invalid = |text: String| format!("{list}: {text}");
        let parsed = || -> Result<Vec<Address>, String> {
            let parsed: Result<_, _> = addresses.iter().map(|it| it.parse::<Address>()).collect();
            parsed.map_err(|error| invalid(error.to_string()))
        };
        match list {
            AddressList::Peers => self.other_peers = parsed().map(|_| addresses.to_vec())?,
            AddressList::Postgres => {
                let parsed = parsed()?;
                let port = parsed.first().map_or(0, Address::port);
                if parsed.iter().any(|address| address.port() != port) {
                    let all = addresses.join(", ");
                    return Err(invalid(format!("all servers must use one port: {all}")));
                }
                let hosts: Vec<&str> = parsed.iter().map(Address::host).collect();
                let servers = format!("{}:{port} slot={}", hosts.join(","), self.slot).parse();
                self.other_postgres = servers.map_err(|error| invalid(format!("{error}")))?;
            }
            AddressList::Networks => {
                let networks: Result<_, _> = addresses.iter().map(|it| network(it)).collect();
                self.other_networks = networks.map_err(invalid)?;
            }
        }
        Ok(())
    }

    /// Validates and replaces the other site's CA certificates.
    ///
    /// # Errors
    /// One of them is not a single certificate; the pairing is unchanged.
    pub fn set_cas(&mut self, cas: &[String]) -> Result<(), String> {
        if cas.len() > MAX_CAS || !cas.iter().all(|text| is_certificate(text)) {
            return Err(format!("cas: expected at most {MAX_CAS} PEM certificates"));
        }
        self.other_cas = cas.to_vec();
        Ok(())
    }

    /// This pairing after a report of the other site, and what it could not take from the report.
    pub fn following(&self, location: &Location, version: ReportVersion) -> (Pairing, Vec<String>) {
        let mut tracking = self.tracking.clone().unwrap_or_default();
        match tracking.version {
            Some(known) if version < known => return (self.clone(), Vec::new()),
            Some(_) => {}
            None => tracking.overridden = self.inferred_overrides(location),
        }
        let (mut next, mut problems) = (self.clone(), Vec::new());
        for list in AddressList::ALL {
            let advertised = location.list(list);
            if let Some(known) = tracking.overridden.get(&list) {
                let is_new = |it: &&String| !known.contains(it) && !self.covers(list, it);
                let new: Vec<&str> = advertised.iter().filter(is_new).map(|it| &**it).collect();
                if !new.is_empty() {
                    problems.push(format!("{list}: the pairing lacks {}", new.join(", ")));
                }
            } else if advertised.iter().any(|it| it.contains('/')) {
                // Only an operator may admit a whole network.
                problems.push(format!("{list}: expected addresses or host names"));
            } else {
                problems.extend(next.set_addresses(list, advertised).err());
            }
        }
        problems.extend(next.set_cas(&location.cas).err());
        let had_own_ssl = std::mem::replace(&mut tracking.has_own_ssl, location.has_own_ssl);
        if next != *self || tracking.version.is_none() || had_own_ssl != location.has_own_ssl {
            tracking.version = Some(version);
            next.tracking = Some(tracking);
        }
        (next, problems)
    }

    /// An earlier release did not record overrides, so every list that differs counts as one. A list
    /// that has some of the advertised addresses may just be outdated, and stands for no others.
    fn inferred_overrides(&self, location: &Location) -> BTreeMap<AddressList, Vec<String>> {
        let mut overridden = BTreeMap::new();
        for list in AddressList::ALL {
            let (advertised, mut copy) = (location.list(list), self.clone());
            if copy.set_addresses(list, advertised).is_err() || copy != *self {
                let is_translated = !advertised.iter().any(|it| self.covers(list, it));
                let known = if is_translated { advertised } else { &[] };
                overridden.insert(list, known.to_vec());
            }
        }
        overridden
    }

    /// Whether the stored list includes an advertised address.
    fn covers(&self, list: AddressList, address: &str) -> bool {
        let servers = &self.other_postgres;
        match list {
            AddressList::Peers => self.other_peers.iter().any(|it| it == address),
            AddressList::Postgres => address.parse::<Address>().is_ok_and(|it| {
                it.port() == servers.port && servers.hosts.iter().any(|host| host == it.host())
            }),
            AddressList::Networks => self.other_networks.iter().any(|stored| {
                match (stored.parse::<IpNet>(), address.parse::<IpAddr>()) {
                    (Ok(network), Ok(address)) => network.contains(&address),
                    _ => stored == address,
                }
            }),
        }
    }
}

/// Validates an entry of the other site's networks, and returns it in CIDR notation or as a host name.
fn network(text: &str) -> Result<String, String> {
    if let Ok(network) = text.parse::<IpNet>() {
        return Ok(network.trunc().to_string());
    }
    if let Ok(address) = text.parse::<IpAddr>() {
        return Ok(IpNet::from(address).to_string());
    }
    match Address::new(text, 1) {
        Ok(address) if !text.contains(':') => Ok(address.host().to_owned()),
        Ok(_) | Err(_) => Err(format!(
            "`{text}` is not a network, an address or a host name"
        )),
    }
}

fn is_certificate(text: &str) -> bool {
    let body = text.strip_prefix("-----BEGIN CERTIFICATE-----");
    let body = body.and_then(|rest| rest.trim_end().strip_suffix("-----END CERTIFICATE-----"));
    let is_base64 = |c: char| c.is_ascii_alphanumeric() || "+/=\r\n".contains(c);
    text.len() <= MAX_CERTIFICATE_BYTES
        && body.is_some_and(|body| !body.trim().is_empty() && body.chars().all(is_base64))
}
