//! The `hba` settings that admit the paired site's servers.

use std::net::IpAddr;

use cluster_core::change::Command;
use cluster_core::model::cluster::address::Address;
use cluster_core::model::settings::access::{AccessChange, AccessList};
use cluster_core::model::{ClusterState, SettingsChange};
use ipnet::IpNet;

use crate::ops::OpError;

/// The comment that ends each line that a pairing manages.
const MARKER: &str = " # paired site";
/// The lines get the lowest free numbers, so that a general `reject` line does not precede them.
const NUMBERS: std::ops::RangeInclusive<u32> = 1..=9999;

/// How other servers log in to this member's PostgreSQL.
#[derive(Clone, Debug)]
pub struct ReplicationRoles {
    /// The role for streaming replication.
    pub replication: String,
    /// The role for `pg_rewind`.
    pub rewind: String,
    /// The `sslmode` of connections between members.
    pub sslmode: Option<String>,
}

/// The lines that admit `networks`. They require TLS if the members do.
pub(super) fn lines(roles: &ReplicationRoles, networks: &[String]) -> Result<Vec<String>, OpError> {
    let kind = match roles.sslmode.as_deref() {
        Some("require" | "verify-ca" | "verify-full") => "hostssl",
        Some(_) | None => "host",
    };
    let mut lines = Vec::new();
    for network in networks {
        let address = hba_address(network)?;
        for (database, role) in [("replication", &roles.replication), ("all", &roles.rewind)] {
            let role = role.replace('"', "\"\"");
            lines.push(format!(
                "{kind} {database} \"{role}\" {address} scram-sha-256{MARKER}"
            ));
        }
    }
    Ok(lines)
}

fn hba_address(text: &str) -> Result<String, OpError> {
    if let Ok(network) = text.parse::<IpNet>() {
        return Ok(network.to_string());
    }
    if let Ok(address) = text.parse::<IpAddr>() {
        return Ok(IpNet::from(address).to_string());
    }
    match Address::new(text, 1) {
        // The quotes keep a host name from being read as a keyword such as `all`.
        Ok(address) if !text.contains(':') => Ok(format!("\"{}\"", address.host())),
        Ok(_) | Err(_) => Err(OpError::invalid(format!(
            "networks: `{text}` is not a network, an address or a host name"
        ))),
    }
}

/// The command that replaces the managed lines with `wanted`, if they differ, and its description.
/// All other lines are kept.
pub(super) fn replace(
    state: &ClusterState,
    wanted: &[String],
    by: &str,
) -> Result<(Option<Command>, Vec<String>), OpError> {
    let present = state.settings.access.get(&AccessList::Hba);
    let present = present.cloned().unwrap_or_default();
    let mut edits: Vec<(u32, Option<String>)> = Vec::new();
    for (number, line) in &present {
        if line.ends_with(MARKER) && !wanted.contains(line) {
            edits.push((*number, None));
        }
    }
    let mut free = NUMBERS.filter(|number| !present.contains_key(number));
    for line in wanted {
        if !present.values().any(|known| known == line) {
            let text = "hba: no line number is free";
            let number = free
                .next()
                .ok_or_else(|| OpError::Refused(text.to_owned()))?;
            edits.push((number, Some(line.clone())));
        }
    }
    let changes = edits.iter().map(|(number, line)| match line {
        Some(line) => format!("set hba.{number} = {line}"),
        None => format!("remove hba.{number}"),
    });
    let changes: Vec<String> = changes.collect();
    let access = edits.into_iter().map(|(number, line)| AccessChange {
        list: AccessList::Hba,
        number: Some(number),
        line,
    });
    let command = Command::ChangeSettings {
        change: Box::new(SettingsChange {
            access: access.collect(),
            ..SettingsChange::default()
        }),
        expected: Some(state.settings_revision()),
        by: by.to_owned(),
    };
    Ok(((!changes.is_empty()).then_some(command), changes))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn admit(networks: &[&str]) -> Result<Vec<String>, OpError> {
        let roles = ReplicationRoles {
            replication: "replicator".to_owned(),
            rewind: "rewinder".to_owned(),
            sslmode: Some("verify-full".to_owned()),
        };
        let networks: Vec<String> = networks.iter().map(ToString::to_string).collect();
        lines(&roles, &networks)
    }

    #[test]
    fn only_networks_addresses_and_host_names_are_admitted() {
        let lines = admit(&["fd00::1", "all"]).expect("valid");
        assert!(lines[0].starts_with("hostssl replication \"replicator\" fd00::1/128 scram"));
        assert!(lines[3].starts_with("hostssl all \"rewinder\" \"all\" scram"));
        for text in ["", "10.0.0.0/33", "all trust #", "db1:5432"] {
            assert!(admit(&[text]).is_err(), "{text}");
        }
    }

    #[test]
    fn other_lines_are_kept_and_a_repetition_changes_nothing() {
        let mut state = ClusterState::default();
        let own = [(1, "host all all 10.0.0.0/8 scram-sha-256".to_owned())];
        state.settings.access.insert(AccessList::Hba, own.into());
        let original = state.settings.clone();
        let mut apply = |wanted: &[String]| {
            let (command, changes) = replace(&state, wanted, "").expect("planned");
            if let Some(Command::ChangeSettings { change, .. }) = command {
                state.settings = change.applied_to(&state.settings);
            }
            changes.len()
        };
        let one = admit(&["10.2.0.1"]).expect("valid");
        let other = admit(&["10.2.0.0/16"]).expect("valid");
        let counts = [apply(&one), apply(&one), apply(&other), apply(&[])];
        assert_eq!(counts, [2, 0, 4, 2]);
        assert_eq!(state.settings, original);
    }
}
