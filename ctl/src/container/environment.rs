//! The container's variables and its data volume.

use std::path::Path;

use crate::exit::{CliError, usage};
use crate::host::Peer;
use crate::installer::import_patroni::parse_members;

/// The volume with everything that a member must keep.
pub(super) const VOLUME: &str = "/var/lib/postgresql";
/// The variable with the output of `endpoint invite`.
pub(super) const POOLER_STRING: &str = "MATRIARCH_POOLER_STRING";
const MEMBERS: &str = "MATRIARCH_MEMBERS";
/// A shorter list would let a member that has lost its volume form a cluster beside one that has grown.
const MIN_MEMBERS: usize = 3;

/// An empty variable counts as unset, because Compose passes an undefined one that way.
pub(super) fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|text| !text.is_empty())
}

/// The path in `NAME_FILE`.
pub(super) fn file_of(name: &str) -> Option<String> {
    variable(&format!("{name}_FILE"))
}

/// The value of `name`, or the content of the file in `NAME_FILE`.
pub(super) fn secret(name: &str) -> Result<Option<String>, CliError> {
    match (variable(name), file_of(name)) {
        (Some(_), Some(_)) => Err(usage(format!("set either {name} or {name}_FILE"))),
        (value, None) => Ok(value),
        (None, Some(path)) => match cluster_host::text::read(Path::new(&path)) {
            Ok(text) => Ok(Some(text.trim_end_matches(['\r', '\n']).to_owned())),
            Err(cause) => Err(usage(format!(
                "{name}_FILE: could not read {path}: {cause}"
            ))),
        },
    }
}

pub(super) fn user() -> String {
    variable("POSTGRES_USER").unwrap_or_else(|| "postgres".to_owned())
}

pub(super) fn database() -> String {
    variable("POSTGRES_DB").unwrap_or_else(user)
}

pub(super) fn password() -> Result<String, CliError> {
    let password = secret("POSTGRES_PASSWORD")?.filter(|text| !text.is_empty());
    password.ok_or_else(|| usage("set POSTGRES_PASSWORD or POSTGRES_PASSWORD_FILE"))
}

pub(super) fn members() -> Result<Vec<Peer>, CliError> {
    parse(&variable(MEMBERS).unwrap_or_default())
}

/// Parses `NAME[=HOST][:witness],...`.
fn parse(list: &str) -> Result<Vec<Peer>, CliError> {
    let complete = |entry: &str| match entry.contains('=') {
        true => entry.to_owned(),
        false => format!("{}={entry}", entry.split(':').next().unwrap_or(entry)),
    };
    let entries = list.split(',').map(str::trim).filter(|it| !it.is_empty());
    let mut problems = Vec::new();
    let members = parse_members(&Vec::from_iter(entries.map(complete)), &mut problems);
    if !problems.is_empty() {
        return Err(usage(problems.join("; ").replace("--members", MEMBERS)));
    }
    if members.len() < MIN_MEMBERS {
        return Err(usage(format!(
            "{MEMBERS} must list at least {MIN_MEMBERS} members, such as db1,db2,db3"
        )));
    }
    let peers = members.into_iter().map(|it| Peer {
        name: it.name.to_string(),
        peer: it.peer.to_string(),
        is_witness: it.is_witness,
    });
    Ok(peers.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_its_own_address_and_a_short_list_is_refused() {
        let members = parse("db1, db2=10.0.0.2,w:witness").unwrap();
        let found = members.iter().map(|it| (&*it.peer, it.is_witness));
        let expected = [
            ("db1:8009", false),
            ("10.0.0.2:8009", false),
            ("w:8009", true),
        ];
        assert_eq!(Vec::from_iter(found), expected);
        for list in ["", "db1", "db1,db2", "db1,db2,db1"] {
            assert!(parse(list).unwrap_err().message.contains(MEMBERS), "{list}");
        }
    }
}
