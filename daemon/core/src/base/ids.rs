//! Identifiers. Names are validated on construction.

use std::cmp::Ordering;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// Text that is not a valid name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{text}` is not a valid {what} (expected {expected})")]
pub struct InvalidName {
    /// The rejected text.
    pub text: String,
    /// The kind of name, such as "member name".
    pub what: &'static str,
    /// A description of the valid format.
    pub expected: &'static str,
}

fn is_name(text: &str, max_len: usize) -> bool {
    text.len() <= max_len
        && text.starts_with(|c: char| c.is_ascii_lowercase())
        && text
            .chars()
            .all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-')
}

macro_rules! checked_name {
    ($(#[$doc:meta])* $name:ident, $what:literal, $longest:literal, $expected:literal) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
        #[serde(try_from = "String", into = "String")]
        // Names are copied and compared with every state, view and report, so they are stored
        // inline. The padding is zero, which sorts before every valid character.
        pub struct $name([u8; $longest]);

        impl $name {
            /// The name as text.
            pub fn as_str(&self) -> &str {
                let length = self.0.iter().position(|byte| *byte == 0);
                let bytes = &self.0[..length.unwrap_or($longest)];
                // A name contains only ASCII letters, digits and hyphens.
                std::str::from_utf8(bytes).unwrap_or_default()
            }
        }

        impl Ord for $name {
            /// Lexicographic order. The first eight bytes usually decide and are compared as one
            /// integer.
            fn cmp(&self, other: &Self) -> Ordering {
                let head = |name: &Self| name.0.first_chunk().copied().map(u64::from_be_bytes);
                head(self).cmp(&head(other)).then_with(|| self.0.cmp(&other.0))
            }
        }

        impl PartialOrd for $name {
            fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
                Some(self.cmp(other))
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.debug_tuple(stringify!($name)).field(&self.as_str()).finish()
            }
        }

        impl FromStr for $name {
            type Err = InvalidName;

            fn from_str(text: &str) -> Result<Self, InvalidName> {
                if !is_name(text, $longest) {
                    return Err(InvalidName { text: text.to_owned(), what: $what, expected: $expected });
                }
                let mut bytes = [0; $longest];
                bytes[..text.len()].copy_from_slice(text.as_bytes());
                Ok(Self(bytes))
            }
        }

        impl TryFrom<String> for $name {
            type Error = InvalidName;

            fn try_from(text: String) -> Result<Self, InvalidName> {
                text.parse()
            }
        }

        impl From<$name> for String {
            fn from(name: $name) -> String {
                name.as_str().to_owned()
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(self.as_str())
            }
        }
    };
}

checked_name!(
    /// A member name: `[a-z][a-z0-9-]{0,30}`. It is unique in its cluster and survives a
    /// replacement.
    MemberName,
    "member name",
    31,
    "a lower-case letter, then at most 30 lower-case letters, digits or hyphens"
);

impl MemberName {
    /// The name of this member's physical replication slot on every other member.
    pub fn slot_name(&self) -> String {
        format!("clusterd_{}", self.as_str().replace('-', "_"))
    }
}

checked_name!(
    /// A cluster name. The HTTP API calls it `scope`.
    ClusterName,
    "cluster name",
    63,
    "a lower-case letter, then at most 62 lower-case letters, digits or hyphens"
);

/// A random cluster id, generated when the Raft group forms and sent in every handshake.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ClusterId(pub String);

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A Raft node id, never reused. Initial members get their position in the sorted member list;
/// later members get a log index.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct NodeId(pub u64);

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// Identifies one data directory's contents: 8 random hex digits, regenerated at every initdb,
/// clone, restore and rewind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Incarnation(pub u32);

impl fmt::Display for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", self.0)
    }
}

/// Identifies an operator request. The client chooses it, so retries are idempotent.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct RequestId(pub String);

impl fmt::Display for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Identifies a sync quorum. Ids increase over the lifetime of the cluster.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct SyncQuorumId(pub u64);

impl fmt::Display for SyncQuorumId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// A database that an upgrade has replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Predecessor {
    /// Its system identifier.
    pub system_identifier: u64,
    /// Its major version.
    pub major: u32,
    /// When it was replaced, in Unix milliseconds on the proposer's clock. Neither database accepted
    /// clients at that time.
    pub until_unix_ms: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_sort_lexicographically() {
        let texts = ["a", "a-b", "a1", "ab", "member-1", "member-10", "member-2"];
        let names = texts.map(|text| text.parse::<MemberName>().expect(text));
        assert!(names.is_sorted());
        assert_eq!(format!("{:?}", names[1]), "MemberName(\"a-b\")");
    }

    #[test]
    fn a_member_name_is_checked_when_it_is_built() {
        for good in ["a", "n1", "db-03", "a23456789012345678901234567890b"] {
            let name = good.parse::<MemberName>().expect(good);
            assert_eq!(name.to_string(), good);
        }
        for bad in [
            "",
            "1a",
            "A",
            "a_b",
            "a~b",
            "a23456789012345678901234567890bc",
            "ä",
        ] {
            assert!(bad.parse::<MemberName>().is_err(), "{bad}");
        }
    }
}
