//! What a move changes in this host's configuration.

use std::collections::BTreeMap;
use std::net::IpAddr;

use cluster_core::base::address::Address;
use ipnet::IpNet;
use toml::{Table, Value};

use crate::client::config::PublishedMember;
use crate::exit::CliError;
use crate::host::{GRPC_PORT, usage};

/// The keys, besides `[[members]]`, that may have this host's address.
const OWN_ADDRESSES: [(&str, &str); 8] = [
    ("listen", "grpc"),
    ("listen", "http"),
    ("advertise", "peer"),
    ("advertise", "http"),
    ("advertise", "postgres"),
    ("advertise", "proxy"),
    ("postgres", "listen"),
    ("pgbouncer", "local"),
];

/// The new hosts, by member.
pub(super) type Hosts = BTreeMap<String, String>;

pub(super) fn parse(arguments: &[String]) -> Result<Hosts, CliError> {
    let mut hosts = Hosts::new();
    for argument in arguments {
        let parsed = argument.split_once('=').and_then(|(name, host)| {
            let address = Address::new(host.trim(), GRPC_PORT).ok()?;
            let is_wildcard = address.ip().is_some_and(|ip| ip.is_unspecified());
            (!is_wildcard).then(|| (name.trim(), address.host().to_owned()))
        });
        let Some((name, host)) = parsed else {
            return Err(usage(format!(
                "`{argument}` is not NAME=HOST with an IP address or a host name (omit any port)"
            )));
        };
        if hosts.insert(name.to_owned(), host).is_some() {
            return Err(usage(format!("{name} is named twice")));
        }
    }
    Ok(hosts)
}

fn text<'a>(entry: &'a Value, key: &str) -> &'a str {
    entry.get(key).and_then(Value::as_str).unwrap_or_default()
}

/// The address of member `name` in `[[members]]`.
pub(super) fn listed(members: &[Value], name: &str) -> Option<Address> {
    let entry = members.iter().find(|entry| text(entry, "name") == name)?;
    text(entry, "peer").parse().ok()
}

fn set_peer(entry: &mut Value, peer: &str) {
    if let Some(entry) = entry.as_table_mut() {
        entry.insert("peer".to_owned(), peer.into());
    }
}

/// Gives the members their new hosts. `current` are the members that the daemon last knew; the list
/// may lack some of them, and have former ones.
pub(super) fn update_members(
    members: &mut Vec<Value>,
    hosts: &Hosts,
    current: &[PublishedMember],
) -> Result<(), CliError> {
    let known = |name: &str| current.iter().find(|member| member.name == name);
    for (name, host) in hosts {
        if let (None, Some(member)) = (listed(members, name), known(name)) {
            members.push(Value::try_from(member).map_err(CliError::unexpected)?);
        }
        let Some(old) = listed(members, name) else {
            return Err(usage(format!(
                "this host knows no member `{name}`; see `clusterctl members list`"
            )));
        };
        let new = Address::new(host, old.port()).map_err(CliError::unexpected)?;
        let entries = members.iter_mut().filter(|it| text(it, "name") == name);
        entries.for_each(|entry| set_peer(entry, &new.to_string()));
    }
    let taken: Vec<Address> = hosts.keys().filter_map(|it| listed(members, it)).collect();
    members.retain_mut(|entry| {
        let is_taken = text(entry, "peer")
            .parse()
            .is_ok_and(|it| taken.contains(&it));
        if !is_taken || hosts.contains_key(text(entry, "name")) || current.is_empty() {
            return true;
        }
        let member = known(text(entry, "name"));
        member
            .inspect(|member| set_peer(entry, &member.peer))
            .is_some()
    });
    let unlisted = current
        .iter()
        .filter(|it| listed(members, &it.name).is_none());
    let all = members
        .iter()
        .map(|it| (text(it, "name"), text(it, "peer")));
    let mut owners = BTreeMap::new();
    for (name, peer) in all.chain(unlisted.map(|it| (&*it.name, &*it.peer))) {
        if let Some(other) = owners.insert(peer, name) {
            return Err(usage(format!(
                "{other} and {name} would both be at {peer}; name the new address of each"
            )));
        }
    }
    Ok(())
}

/// Replaces this host's `old` address in the other keys of a file, and returns those keys.
pub(super) fn update_own(file: &mut Table, old: &str, new: &str) -> Vec<String> {
    let mut changed = Vec::new();
    for (table, key) in OWN_ADDRESSES {
        let value = file.get_mut(table).and_then(|table| table.get_mut(key));
        if old != new && value.is_some_and(|value| replace_host(value, old, new)) {
            changed.push(format!("{table}.{key}"));
        }
    }
    changed
}

fn replace_host(value: &mut Value, old: &str, new: &str) -> bool {
    let replacement = match value {
        Value::Array(items) => {
            let replaced = items.iter_mut().map(|item| replace_host(item, old, new));
            return replaced.filter(|is_replaced| *is_replaced).count() > 0;
        }
        Value::String(text) if text == old => Some(new.to_owned()),
        Value::String(text) => {
            let address = text.parse::<Address>().ok().filter(|it| it.host() == old);
            address.and_then(|it| Some(Address::new(new, it.port()).ok()?.to_string()))
        }
        _ => None,
    };
    replacement.map(|text| *value = text.into()).is_some()
}

/// A network in these access rules that has the `old` address, if none of them has the `new` one.
pub(super) fn network_left(rules: Option<&Value>, old: &str, new: &str) -> Option<IpNet> {
    let (old, new): (IpAddr, IpAddr) = (old.parse().ok()?, new.parse().ok()?);
    let rules = rules?.as_array()?.iter().filter_map(Value::as_str);
    let network = |word: &str| {
        word.parse()
            .or_else(|_| word.parse::<IpAddr>().map(IpNet::from))
    };
    let words = rules.flat_map(str::split_whitespace);
    let networks: Vec<IpNet> = words.filter_map(|word| network(word).ok()).collect();
    let is_admitted = networks.iter().any(|network| network.contains(&new));
    networks
        .into_iter()
        .find(|network| network.contains(&old) && !is_admitted)
}
