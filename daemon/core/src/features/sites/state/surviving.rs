//! The WAL that would survive a handoff, and the token by which an operator accepts it.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::handoff::Confirmation;
use crate::base::{Incarnation, MemberName, TimelineId, WalEnd};

/// The complete WAL records that a member or an archive has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SurvivingWal {
    /// The end of the last record.
    pub end: WalEnd,
    /// Every commit that was acknowledged by this time is included. In Unix milliseconds on the
    /// source's clock; `None` if unknown.
    pub last_commit_unix_ms: Option<u64>,
}

/// A text that is not the token of a [`Confirmation`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid token; copy it from `clusterctl handoff report-timestamp`")]
pub struct InvalidToken;

/// The token: `MEMBER.INCARNATION[,…]@TIMELINE:LSN@TIME`. A shell needs no quotes for it.
impl fmt::Display for Confirmation {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let members = self.members.iter();
        let members: Vec<String> = members
            .map(|(name, incarnation)| format!("{name}.{}", incarnation.0))
            .collect();
        let WalEnd { timeline, lsn } = self.end;
        write!(out, "{}@{}:{lsn}@", members.join(","), timeline.0)?;
        match self.last_commit_unix_ms {
            Some(time) => write!(out, "{time}"),
            None => out.write_str("unknown"),
        }
    }
}

impl FromStr for Confirmation {
    type Err = InvalidToken;

    fn from_str(text: &str) -> Result<Confirmation, InvalidToken> {
        parse_token(text).ok_or(InvalidToken)
    }
}

fn parse_token(text: &str) -> Option<Confirmation> {
    let (members, rest) = text.split_once('@')?;
    let (end, time) = rest.split_once('@')?;
    let (timeline, lsn) = end.split_once(':')?;
    let member = |text: &str| -> Option<(MemberName, Incarnation)> {
        let (name, incarnation) = text.split_once('.')?;
        Some((name.parse().ok()?, Incarnation(incarnation.parse().ok()?)))
    };
    let members: Option<BTreeMap<_, _>> = members.split(',').map(member).collect();
    Some(Confirmation {
        members: members?,
        end: WalEnd {
            timeline: TimelineId(timeline.parse().ok()?),
            lsn: lsn.parse().ok()?,
        },
        last_commit_unix_ms: match time {
            "unknown" => None,
            time => Some(time.parse().ok()?),
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_read_as_it_was_written() {
        for token in ["a.1,db-2.7@3:1/A0@1795304110500", "a.1@1:0/C8@unknown"] {
            let confirmation: Confirmation = token.parse().expect("a token");
            assert_eq!(confirmation.to_string(), token);
        }
    }

    #[test]
    fn an_incomplete_token_is_invalid() {
        for token in ["", "@1:0/C8@1", "a@1:0/C8@1", "a.1@0/C8@1", "a.1@1:0/C8@"] {
            assert_eq!(token.parse::<Confirmation>(), Err(InvalidToken), "{token}");
        }
    }
}
