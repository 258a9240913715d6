//! The primary of another cluster, from which a standby cluster replicates.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::ids::MemberName;

/// The placeholder member name for the remote primary. No member of a standby cluster may use it.
pub const REMOTE: &str = "remote-primary";

/// The address of the remote primary, written as `HOST[,HOST…]:PORT [slot=NAME]`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct RemotePrimary {
    /// The remote cluster's hosts. The one that accepts writes is used.
    pub hosts: Vec<String>,
    /// The PostgreSQL port, which is the same on all hosts.
    pub port: u16,
    /// The remote physical slot that retains WAL for this cluster, if any.
    pub slot: Option<String>,
}

impl RemotePrimary {
    /// [`REMOTE`] as a member name.
    pub fn name() -> MemberName {
        REMOTE.parse().expect("REMOTE is a valid member name")
    }
}

impl fmt::Display for RemotePrimary {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}:{}", self.hosts.join(","), self.port)?;
        match &self.slot {
            Some(slot) => write!(out, " slot={slot}"),
            None => Ok(()),
        }
    }
}

impl From<RemotePrimary> for String {
    fn from(remote: RemotePrimary) -> String {
        remote.to_string()
    }
}

/// Text that is not the address of a remote primary.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid remote primary `{text}`: {reason} (expected HOST[,HOST…]:PORT, optionally followed \
     by slot=NAME)"
)]
pub struct InvalidRemotePrimary {
    text: String,
    reason: &'static str,
}

impl TryFrom<String> for RemotePrimary {
    type Error = InvalidRemotePrimary;

    fn try_from(text: String) -> Result<RemotePrimary, InvalidRemotePrimary> {
        text.parse()
    }
}

impl FromStr for RemotePrimary {
    type Err = InvalidRemotePrimary;

    fn from_str(text: &str) -> Result<RemotePrimary, InvalidRemotePrimary> {
        let invalid = |reason| {
            Err(InvalidRemotePrimary {
                text: text.to_owned(),
                reason,
            })
        };
        let mut words = text.split_whitespace();
        let address = words.next().and_then(|address| address.rsplit_once(':'));
        let Some((hosts, port)) = address else {
            return invalid("missing port");
        };
        let Some(port) = port.parse().ok().filter(|port| *port > 0) else {
            return invalid("the port must be a number from 1 to 65535");
        };
        let hosts: Vec<String> = hosts
            .split(',')
            .map(|host| host.trim_matches(['[', ']']).to_owned())
            .collect();
        // Any other character could have a special meaning in a connection string.
        let is_host = |host: &String| {
            let mut chars = host.chars();
            !host.is_empty() && chars.all(|c| c.is_ascii_alphanumeric() || ".-_:".contains(c))
        };
        if !hosts.iter().all(is_host) {
            return invalid("invalid host name or address");
        }
        let slot = words.next().map(|word| word.strip_prefix("slot="));
        let slot = match slot {
            None => None,
            Some(Some(name)) if super::slot::name_problem(name).is_none() => Some(name.to_owned()),
            Some(Some(_)) => return invalid("invalid slot name"),
            Some(None) => return invalid("only slot=NAME may follow the port"),
        };
        match words.next() {
            None => Ok(RemotePrimary { hosts, port, slot }),
            Some(_) => invalid("unexpected text after the slot name"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remote_primary_round_trips() {
        for text in [
            "10.1.0.1:5432",
            "db1.example,db2.example:5433 slot=site_b",
            "fd00::1,fd00::2:5432",
        ] {
            let read: RemotePrimary = text.parse().expect(text);
            assert_eq!(read.to_string(), text);
        }
        let read: RemotePrimary = "[fd00::1]:5432".parse().expect("brackets");
        assert_eq!(read.hosts, ["fd00::1"]);
        assert_eq!(RemotePrimary::name().as_str(), REMOTE);
    }

    #[test]
    fn invalid_input_error_shows_the_expected_form() {
        for text in [
            "",
            "db1",
            "db1:0",
            "db1:http",
            "db1,:5432",
            "db1 port=1:5432",
            "db'1:5432",
            "db1:5432 site_b",
            "db1:5432 slot=Site-B",
            "db1:5432 slot=a b",
        ] {
            let error = text.parse::<RemotePrimary>().expect_err(text).to_string();
            assert!(error.contains("HOST[,HOST…]:PORT"), "{error}");
        }
    }
}
