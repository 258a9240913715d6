//! Synchronous standbys as observed on the primary: their application names, the sync quorum in
//! effect and which of them have flushed a given LSN. None of this is stored.

use std::fmt::{self, Write as _};
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::base::{Epoch, Incarnation, Lsn, MemberName, SyncQuorum, SyncQuorumId};

/// A `synchronous_standby_names` value that no standby can satisfy, so commits block. Used while no
/// sync quorum is set, and for a quorum without members.
pub const FENCE: &str = "ANY 1 (\"__fence__\")";

/// A standby's `application_name`: `member~incarnation~epoch`. It is at most 61 bytes long;
/// PostgreSQL truncates the name at 63.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SyncName {
    /// The standby.
    pub member: MemberName,
    /// The incarnation of its data directory.
    pub incarnation: Incarnation,
    /// The epoch from whose history the standby's WAL is verified not to diverge.
    pub epoch: Epoch,
}

impl fmt::Display for SyncName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}~{}~{}", self.member, self.incarnation, self.epoch)
    }
}

impl FromStr for SyncName {
    type Err = ();

    /// Accepts exactly the output of `to_string`. Any other name does not belong to a member.
    fn from_str(text: &str) -> Result<SyncName, ()> {
        let (member, rest) = text.split_once('~').ok_or(())?;
        let (incarnation_text, epoch) = rest.split_once('~').ok_or(())?;
        // This runs at every poll of the primary, so it avoids formatting the name to compare it.
        let is_hex = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
        let is_incarnation = incarnation_text.len() == 8 && incarnation_text.bytes().all(is_hex);
        let is_number = epoch.bytes().all(|byte| byte.is_ascii_digit());
        if !is_incarnation || !is_number || epoch.len() > 1 && epoch.starts_with('0') {
            return Err(());
        }
        Ok(SyncName {
            member: member.parse().map_err(|_| ())?,
            incarnation: Incarnation(u32::from_str_radix(incarnation_text, 16).map_err(|_| ())?),
            epoch: Epoch(epoch.parse().map_err(|_| ())?),
        })
    }
}

/// The `synchronous_standby_names` value for a sync quorum: empty only if k = 0, and [`FENCE`] if
/// the quorum has no members.
pub fn names_text(quorum: &SyncQuorum) -> String {
    if quorum.k == 0 {
        return String::new();
    }
    if quorum.set.is_empty() {
        return FENCE.to_owned();
    }
    let mut text = format!("ANY {} (", quorum.k);
    for (index, name) in names(quorum).enumerate() {
        let separator = if index == 0 { "" } else { "," };
        // Writing to a `String` cannot fail.
        let _ = write!(text, "{separator}\"{name}\"");
    }
    text.push(')');
    text
}

/// The members listed in a generated `synchronous_standby_names` value. Empty for [`FENCE`].
pub fn members_named(text: &str) -> Vec<MemberName> {
    let quoted = text.split('"').skip(1).step_by(2);
    let names = quoted.filter_map(|name| name.parse::<SyncName>().ok());
    names.map(|name| name.member).collect()
}

/// The application names of a sync quorum's standbys.
pub fn names(quorum: &SyncQuorum) -> impl Iterator<Item = SyncName> {
    quorum.set.iter().map(|(member, incarnation)| SyncName {
        member: member.clone(),
        incarnation: *incarnation,
        epoch: quorum.epoch,
    })
}

/// A sync quorum that is verified to be in effect on the primary, with the flush LSN at that point.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct VerifiedQuorum {
    /// The quorum's id.
    pub rule: SyncQuorumId,
    /// `pg_current_wal_flush_lsn()`, read after the verification.
    pub x: Lsn,
}

/// One standby as observed by the primary's daemon.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ObservedStandby {
    /// The standby.
    pub member: MemberName,
    /// Its incarnation, taken from its application name.
    pub incarnation: Incarnation,
    /// Whether it has a walsender under its application name for this epoch.
    pub is_connected: bool,
    /// Milliseconds of uninterrupted streaming since it replayed an LSN generated after it
    /// connected. `None` until it has done so.
    pub proven_for_ms: Option<u64>,
    /// Milliseconds for which it has lacked WAL flushed on the primary, or a walsender. `None` if
    /// it acknowledges in time. A value asks the leader to drop it from the sync quorum.
    pub late_for_ms: Option<u64>,
    /// Whether it was disconnected or lagged for long under this postmaster, and has not streamed
    /// long enough since to be readmitted immediately.
    #[serde(default)]
    pub has_failed: bool,
}

/// The primary's synchronous replication status. The flush LSN in `proven` is valid only for this
/// epoch, sync quorum and postmaster start.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SyncReport {
    /// The primary's epoch.
    pub epoch: Epoch,
    /// The postmaster start time, in Unix milliseconds.
    pub started_unix_ms: u64,
    /// The highest sync quorum id that was ever configured on this postmaster or made unusable for
    /// it.
    pub given: SyncQuorumId,
    /// The latest sync quorum verified to be in effect.
    pub proven: Option<VerifiedQuorum>,
    /// A proposed quorum that this postmaster will never use, because `given` was first raised past
    /// it.
    pub unusable: Option<SyncQuorumId>,
    /// Every observed standby, including quorum members that have disconnected.
    pub standbys: Vec<ObservedStandby>,
}

impl SyncReport {
    /// Whether a connected standby needs a new commit to verify that it is streaming.
    pub fn needs_probe_commit(&self) -> bool {
        let is_unverified =
            |standby: &ObservedStandby| standby.is_connected && standby.proven_for_ms.is_none();
        self.standbys.iter().any(is_unverified)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(k: u32, names: &[&str]) -> SyncQuorum {
        SyncQuorum {
            id: SyncQuorumId(7),
            epoch: Epoch(12),
            k,
            set: names
                .iter()
                .map(|name| (name.parse().expect("name"), Incarnation(0xab)))
                .collect(),
        }
    }

    #[test]
    fn sync_name_round_trips_and_other_names_are_rejected() {
        let longest = SyncName {
            member: "a23456789012345678901234567890b".parse().expect("name"),
            incarnation: Incarnation(u32::MAX),
            epoch: Epoch(u64::MAX),
        };
        assert!(longest.to_string().len() <= 63);
        assert_eq!(longest.to_string().parse(), Ok(longest));
        for foreign in [
            "",
            "walreceiver",
            "b~000000ab",
            "b~000000ab~1~",
            "b~000000AB~1",
            "b~ab~1",
            "b~000000ab~01",
            "b~000000ab~+1",
            "b~000000ab~",
            "b~+00000ab~1",
            "b~000000ab~1~2",
        ] {
            assert_eq!(foreign.parse::<SyncName>(), Err(()), "{foreign}");
        }
    }

    #[test]
    fn names_are_empty_for_k_zero_and_fence_for_empty_quorum() {
        assert_eq!(names_text(&rule(0, &[])), "");
        assert_eq!(names_text(&rule(1, &[])), FENCE);
        assert_eq!(
            names_text(&rule(2, &["b", "c"])),
            "ANY 2 (\"b~000000ab~12\",\"c~000000ab~12\")"
        );
    }
}
