//! Synchronous quorums: which standbys must acknowledge a commit, and which seals prevent that.
//!
//! A member is *sealed* once it has durably stopped accepting WAL from the old primary. A quorum is
//! *blocked* if the sealed members make further acknowledgements under it impossible. A failover
//! loses no acknowledged commit if every live quorum is blocked. See `docs/internals/design.md`,
//! section 7.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use super::epoch::Epoch;
use super::ids::{Incarnation, MemberName, SyncQuorumId};
use super::member::SealReport;
use super::wal::ledger::{Ledger, Relation};
use super::wal::lsn::Lsn;
use super::wal::timeline::TimelineId;

/// A synchronous quorum: a commit is acknowledged once `k` standbys in `set` have flushed it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SyncQuorum {
    /// The quorum's id. Ids only increase.
    pub id: SyncQuorumId,
    /// The epoch that the quorum belongs to.
    pub epoch: Epoch,
    /// The number of standbys that must acknowledge a commit.
    pub k: u32,
    /// The standbys that may acknowledge a commit.
    pub set: BTreeMap<MemberName, Incarnation>,
}

/// The sealed members, by name and incarnation.
pub type SealedSet = BTreeSet<(MemberName, Incarnation)>;

impl SyncQuorum {
    /// Whether the sealed standbys alone block this quorum: `|set ∩ sealed| ≥ |set| − k + 1`.
    pub fn is_blocked_by_standbys(&self, sealed: &SealedSet) -> bool {
        let in_both = self
            .set
            .iter()
            .filter(|(name, incarnation)| sealed.contains(&((*name).clone(), **incarnation)))
            .count();
        in_both as u64 + u64::from(self.k) > self.set.len() as u64
    }

    /// The joint quorum: the smallest `k` over the union of the sets. PostgreSQL can acknowledge
    /// commits under this mixture until every walsender has reloaded the latest quorum.
    pub fn joint<'a>(rules: impl IntoIterator<Item = &'a SyncQuorum>) -> Option<SyncQuorum> {
        let mut rules = rules.into_iter();
        let mut joint = rules.next()?.clone();
        for rule in rules {
            joint.k = joint.k.min(rule.k);
            joint.set.extend(
                rule.set
                    .iter()
                    .map(|(name, incarnation)| (name.clone(), *incarnation)),
            );
            joint.id = joint.id.max(rule.id);
        }
        Some(joint)
    }
}

impl SyncQuorum {
    /// The quorum for people. `Display` is the form that the history stores.
    pub fn describe(&self) -> String {
        let names: Vec<&str> = self.set.keys().map(MemberName::as_str).collect();
        describe_standbys(self.k, &names.join(", "))
    }
}

/// The failures that a quorum of `count` of the `standbys` tolerates, for people.
pub(crate) fn describe_tolerance(count: u32, standbys: usize) -> String {
    let spare = (standbys as u64).saturating_sub(u64::from(count));
    let durability = match count {
        0 => return "commits do not wait for a standby".to_owned(),
        1 => "no data loss if only the primary fails".to_owned(),
        k => format!("no data loss if the primary and {} of them fail", k - 1),
    };
    match spare {
        0 => format!("commits wait if one of them fails; {durability}"),
        1 => format!("commits continue if 1 of them fails; {durability}"),
        _ => format!("commits continue if {spare} of them fail; {durability}"),
    }
}

pub(crate) fn describe_standbys(count: u32, names: &str) -> String {
    match (count, names) {
        (0, _) => "synchronous standbys: none".to_owned(),
        (_, "") => format!("synchronous standbys: {count} required, none available"),
        _ => format!("synchronous standbys: {count} of {names}"),
    }
}

impl fmt::Display for SyncQuorum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<&str> = self.set.keys().map(MemberName::as_str).collect();
        write!(f, "rule {}: {} of [{}]", self.id, self.k, names.join(", "))
    }
}

/// The names and incarnations of the sealed members.
pub fn sealed_set(sealed: &[SealReport]) -> SealedSet {
    sealed
        .iter()
        .map(|seal| (seal.member.clone(), seal.incarnation))
        .collect()
}

/// Every quorum under which a commit may have been acknowledged: the live quorums, plus the joint
/// quorum of each epoch that has several.
pub fn with_joint_quorums(live: &[SyncQuorum]) -> Vec<SyncQuorum> {
    let mut rules = live.to_vec();
    let epochs: BTreeSet<Epoch> = live.iter().map(|rule| rule.epoch).collect();
    for epoch in epochs {
        let of_epoch: Vec<&SyncQuorum> = live.iter().filter(|rule| rule.epoch == epoch).collect();
        if of_epoch.len() > 1 {
            rules.extend(SyncQuorum::joint(of_epoch));
        }
    }
    rules
}

/// Whether WAL that ends at (`timeline`, `end`) is a prefix of WAL that ends at (`parent`,
/// `start`). Only then may a standby stream as a synchronous standby of the epoch that starts
/// there.
pub fn is_wal_prefix(
    ledger: &Ledger,
    (timeline, end): (TimelineId, Lsn),
    (parent, start): (TimelineId, Lsn),
) -> bool {
    ledger.relation(timeline, end, parent) == Relation::InHistory
        && (timeline != parent || end <= start)
}

/// Whether a standby's flush LSN shows that it has all WAL up to `x`. An LSN beyond the primary's
/// flush LSN does not count, because only a diverged standby reports one.
pub fn has_flushed(x: Lsn, flushed: Lsn, primary_flushed: Lsn) -> bool {
    flushed >= x && flushed <= primary_flushed
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::wal::ledger::LedgerEntry;
    use crate::cluster::state::ClusterState;
    use crate::features::failover::seals::unblocked;

    fn rule(k: u32, names: &[&str]) -> SyncQuorum {
        let set = names
            .iter()
            .map(|n| (n.parse().expect("name"), Incarnation(1)))
            .collect();
        SyncQuorum {
            id: SyncQuorumId(1),
            epoch: Epoch(1),
            k,
            set,
        }
    }

    fn sealed(names: &[&str]) -> SealedSet {
        names
            .iter()
            .map(|n| (n.parse().expect("name"), Incarnation(1)))
            .collect()
    }

    #[test]
    fn sync_quorum_is_blocked_when_fewer_than_k_remain() {
        assert!(!rule(1, &["b", "c"]).is_blocked_by_standbys(&sealed(&["b"])));
        assert!(rule(1, &["b", "c"]).is_blocked_by_standbys(&sealed(&["b", "c"])));
        assert!(rule(2, &["b", "c"]).is_blocked_by_standbys(&sealed(&["c"])));
        assert!(
            !rule(0, &[]).is_blocked_by_standbys(&sealed(&["b", "c"])),
            "k = 0 is never blocked"
        );
        assert!(
            rule(1, &[]).is_blocked_by_standbys(&sealed(&[])),
            "the fence is always blocked"
        );
    }

    /// In `strict` mode, b is re-cloned from c while c waits for it. Then c crashes, is granted a
    /// new epoch, and crashes again before its promotion.
    #[test]
    fn later_promotion_blocks_older_quorums_despite_failed_grant() {
        let seal = |name: &str, incarnation: u32| SealReport {
            member: name.parse().expect("name"),
            incarnation: Incarnation(incarnation),
            target: Epoch(4),
            timeline: TimelineId(3),
            end: Lsn(200),
            is_running: true,
        };
        let entry = |epoch: u32, name: &str, fork: Option<Lsn>| LedgerEntry {
            epoch: Epoch(u64::from(epoch)),
            member: name.parse().expect("name"),
            incarnation: Incarnation(1),
            timeline: TimelineId(epoch + 1),
            parent: TimelineId(epoch),
            start: Lsn(100),
            fork,
        };
        let mut state = ClusterState {
            live_quorums: vec![rule(1, &["b"])],
            ..ClusterState::default()
        };
        state.ledger.entries = vec![
            entry(1, "a", Some(Lsn(100))),
            entry(2, "c", Some(Lsn(100))),
            entry(3, "c", None),
        ];
        let blocked = |state: &ClusterState, incarnation| {
            unblocked(state, &[seal("b", 2), seal("c", incarnation)]).is_empty()
        };
        assert!(blocked(&state, 1));
        assert!(
            !blocked(&state, 2),
            "another incarnation of c does not count"
        );
        state.ledger.entries[1].fork = None;
        assert!(
            !blocked(&state, 1),
            "an epoch that was never promoted does not count"
        );
    }

    #[test]
    fn joint_quorum_uses_smallest_k_over_union_of_members() {
        let joint =
            SyncQuorum::joint([&rule(2, &["b", "c"]), &rule(1, &["d"])]).expect("two quorums");
        assert_eq!(joint.k, 1);
        assert_eq!(joint.set.len(), 3);
    }
}
