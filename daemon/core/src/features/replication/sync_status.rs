//! Synchronous replication status: which standbys acknowledge commits, and why the others do not.
//!
//! For display and metrics only. It uses the same inputs and selection logic as the leader's sync
//! quorum rule, so the status matches the leader's actions.

use std::collections::BTreeSet;
use std::time::Duration;

use super::leader::facts::standby_facts;
use super::leader::quorum_change::sync_report;
use super::leader::selection::{PROBATION, STALLED_AFTER, Selection, StandbyFacts, select_quorum};
use super::state::sync_standbys::SyncReport;
use crate::base::durability::Mode;
use crate::base::{MemberName, SyncQuorum, SyncQuorumId};
use crate::cluster::reason::Reason;
use crate::cluster::verdict::Verdict;
use crate::cluster::view::ClusterView;
use crate::features::failover::fault_tolerance::{FaultTolerance, fault_tolerance};

/// The synchronous replication status of one standby.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StandbySyncStatus {
    /// The standby's name.
    pub member: MemberName,
    /// The sync quorum in effect lists its current incarnation, and it acknowledges commits in
    /// time.
    pub acknowledges: bool,
    /// Why it does not acknowledge commits, as a phrase to follow its name; `None` if it does.
    pub why_not: Option<String>,
}

/// The synchronous replication status of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SyncStatus {
    /// The configured number of acknowledgements per commit.
    pub wanted_k: u32,
    /// The latest sync quorum verified on the primary, or else the oldest live one of the epoch.
    /// `None` if no epoch is granted.
    pub in_force: Option<SyncQuorum>,
    /// The primary has verified that `in_force` is in effect.
    pub is_proven: bool,
    /// A sync quorum that is proposed but not activated yet.
    pub proposed: Option<SyncQuorumId>,
    /// The set of synchronous standbys is changing, or a newly connected standby is about to join it.
    pub is_settling: bool,
    /// Every standby, by name.
    pub standbys: Vec<StandbySyncStatus>,
    /// The primary reports that fewer standbys acknowledge than `in_force` requires, so commits are
    /// blocked.
    pub writes_wait: bool,
    /// The failures that the cluster can tolerate now.
    pub survivable: FaultTolerance,
}

impl SyncStatus {
    /// The standbys that acknowledge commits.
    pub fn names(&self) -> impl Iterator<Item = &MemberName> {
        let confirming = self.standbys.iter().filter(|standby| standby.acknowledges);
        confirming.map(|standby| &standby.member)
    }
}

/// Computes the synchronous replication status from `view`.
pub fn sync_status(view: &ClusterView) -> SyncStatus {
    let sync = sync_report(view);
    let quorums = LiveQuorums::of(view, sync);
    let joining = joining(view, sync, quorums.live.last().copied());
    let standbys = standbys(view, sync, &quorums, &joining);
    let acknowledging: BTreeSet<MemberName> = standbys
        .iter()
        .filter(|status| status.acknowledges)
        .map(|status| status.member.clone())
        .collect();
    let wanted_k = view.state.settings.wanted_k();
    // A standby that has failed before is on probation for much longer.
    let is_new = |standby: &StandbyFacts| {
        standby.priority > 0 && standby.verified_for.is_none() && !standby.has_failed
    };
    let expects_more =
        wanted_k > 0 && sync.is_some() && standby_facts(view, sync).values().any(is_new);
    let may_change = view.state.pause.is_none();
    SyncStatus {
        wanted_k,
        is_settling: may_change && (quorums.live.len() > 1 || !joining.is_empty() || expects_more),
        writes_wait: sync.is_some() && quorums.blocks_commits_with(acknowledging.len()),
        proposed: quorums
            .live
            .get(1..)
            .and_then(<[_]>::last)
            .map(|rule| rule.id),
        survivable: fault_tolerance(view, &acknowledging),
        in_force: quorums.rule.cloned(),
        is_proven: quorums.is_proven,
        standbys,
    }
}

/// Leader rule: reports blocked commits. It comes after the rules that could unblock them.
pub(crate) fn writes_wait(view: &ClusterView) -> Verdict {
    let is_synchronous = view.state.live_quorums.iter().any(|rule| rule.k > 0);
    let Some(sync) = sync_report(view).filter(|_| is_synchronous) else {
        return Verdict::Pass;
    };
    let quorums = LiveQuorums::of(view, Some(sync));
    // Standbys that are about to join do not acknowledge yet, so they are ignored.
    let standbys = standbys(view, Some(sync), &quorums, &BTreeSet::new());
    let acknowledging = standbys
        .iter()
        .filter(|standby| standby.acknowledges)
        .count();
    match quorums.rule {
        Some(rule) if quorums.blocks_commits_with(acknowledging) => {
            Verdict::Wait(Reason::WritesWait(acknowledging, rule.k))
        }
        Some(_) | None => Verdict::Pass,
    }
}

/// The live sync quorums of the current epoch, and the one in effect.
struct LiveQuorums<'a> {
    live: Vec<&'a SyncQuorum>,
    rule: Option<&'a SyncQuorum>,
    is_proven: bool,
}

impl<'a> LiveQuorums<'a> {
    fn of(view: &ClusterView<'a>, sync: Option<&SyncReport>) -> LiveQuorums<'a> {
        let epoch = view.state.granted().map(|epoch_state| epoch_state.epoch);
        let of_epoch = |rule: &&SyncQuorum| Some(rule.epoch) == epoch;
        let live: Vec<&SyncQuorum> = view.state.live_quorums.iter().filter(of_epoch).collect();
        let proven = sync.and_then(|sync| sync.proven);
        let proven =
            proven.and_then(|proven| live.iter().find(|rule| rule.id == proven.rule).copied());
        LiveQuorums {
            rule: proven.or_else(|| live.first().copied()),
            is_proven: proven.is_some(),
            live,
        }
    }

    /// Whether commits block if only this many standbys acknowledge.
    fn blocks_commits_with(&self, acknowledging: usize) -> bool {
        let needed = self.rule.map_or(0, |rule| rule.k);
        (acknowledging as u64) < u64::from(needed)
    }
}

fn standbys(
    view: &ClusterView,
    sync: Option<&SyncReport>,
    quorums: &LiveQuorums<'_>,
    joining: &BTreeSet<MemberName>,
) -> Vec<StandbySyncStatus> {
    let holder = view.state.granted().map(|epoch_state| &epoch_state.holder);
    let context = StatusContext {
        in_force: quorums.rule,
        newest: quorums.live.last().copied(),
        joining,
        has_primary_report: sync.is_some(),
        mode: view.state.settings.mode,
    };
    standby_facts(view, sync)
        .into_iter()
        .filter(|(name, _)| Some(name) != holder)
        .map(|(member, standby)| {
            let why_not = context.why_not(&member, &standby, view.fresh(&member).is_some());
            StandbySyncStatus {
                acknowledges: why_not.is_none(),
                member,
                why_not,
            }
        })
        .collect()
}

/// The standbys that the next sync quorum change adds.
fn joining(
    view: &ClusterView,
    sync: Option<&SyncReport>,
    newest: Option<&SyncQuorum>,
) -> BTreeSet<MemberName> {
    let Some(newest) = newest.filter(|_| sync.is_some()) else {
        return BTreeSet::new();
    };
    match select_quorum(&view.state.settings, newest, &standby_facts(view, sync)) {
        Selection::Changed(change) => change.joining.into_iter().collect(),
        Selection::Unchanged | Selection::TooFew { .. } | Selection::PrimaryIsolated { .. } => {
            BTreeSet::new()
        }
    }
}

/// Cluster-wide inputs for explaining a standby's status.
struct StatusContext<'a> {
    in_force: Option<&'a SyncQuorum>,
    newest: Option<&'a SyncQuorum>,
    joining: &'a BTreeSet<MemberName>,
    /// The primary has reported its replication status.
    has_primary_report: bool,
    mode: Mode,
}

impl StatusContext<'_> {
    /// `None` if the standby acknowledges commits.
    fn why_not(
        &self,
        name: &MemberName,
        standby: &StandbyFacts,
        is_reachable: bool,
    ) -> Option<String> {
        let Some(rule) = self.in_force else {
            return Some("there is no primary".to_owned());
        };
        let is_named = rule.set.contains_key(name);
        if !is_named && self.mode == Mode::Async {
            return Some("is asynchronous (mode async)".to_owned());
        }
        if standby.incarnation.is_none() {
            return Some("has no data directory".to_owned());
        }
        if is_named && rule.set.get(name).copied() != standby.incarnation {
            return Some("its data directory was replaced after it became synchronous".to_owned());
        }
        if !is_named && standby.priority == 0 {
            return Some(standby.exclusion_reason().to_owned());
        }
        // A fault, such as a full data volume, need not stop the WAL receiver.
        if let Some(cause) = &standby.cannot_acknowledge
            && !(is_named && standby.acknowledges())
        {
            return Some(cause.clone());
        }
        let unreachable_suffix = if is_reachable {
            ""
        } else {
            " and is unreachable"
        };
        if !self.has_primary_report {
            return Some(format!(
                "has no replication status from the primary{unreachable_suffix}"
            ));
        }
        if !standby.is_connected {
            return Some(format!(
                "is not connected to the primary{unreachable_suffix}"
            ));
        }
        match standby.late_for {
            Some(late) if !is_named || late >= STALLED_AFTER => {
                return Some(format!(
                    "has not acknowledged WAL for {}{unreachable_suffix}",
                    seconds(late)
                ));
            }
            Some(_) | None => {}
        }
        (!is_named).then(|| self.why_not_listed(name, standby))
    }

    /// Why an eligible, connected standby is not in the sync quorum.
    fn why_not_listed(&self, name: &MemberName, standby: &StandbyFacts) -> String {
        if let Some(newest) = self.newest.filter(|rule| rule.set.contains_key(name)) {
            return format!(
                "is becoming synchronous (sync quorum {} is not active yet)",
                newest.id
            );
        }
        if self.joining.contains(name) {
            return "is about to become synchronous".to_owned();
        }
        match standby.verified_for {
            None => "is not yet verified to be streaming".to_owned(),
            Some(proven) if standby.has_failed && proven < PROBATION => format!(
                "has streamed for {} since its last failure; eligible after {}",
                seconds(proven),
                seconds(PROBATION)
            ),
            Some(_) => "other standbys are preferred by priority or zone".to_owned(),
        }
    }
}

/// Formats a duration like `1.2 s`.
fn seconds(duration: Duration) -> String {
    let tenths = duration.as_millis() / 100;
    if tenths.is_multiple_of(10) {
        format!("{} s", tenths / 10)
    } else {
        format!("{}.{} s", tenths / 10, tenths % 10)
    }
}
