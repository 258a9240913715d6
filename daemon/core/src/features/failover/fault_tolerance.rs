//! Fault tolerance, and what is at risk when a failover is blocked. For display only.
//!
//! A sync quorum of `k` out of `n` tolerates `n - k` lost standbys without blocking commits, and
//! `k - 1` lost together with the primary without data loss. Here these numbers are computed from the
//! healthy members, over every live sync quorum, and capped by the Raft quorum.

use std::collections::BTreeSet;
use std::time::Duration;

use super::candidates::candidate::{Assessment, assess};
use super::candidates::lag::known_lag;
use super::seals;
use crate::base::durability::Mode;
use crate::base::sync_quorum::with_joint_quorums;
use crate::base::{MemberName, SyncQuorum};
use crate::cluster::report::MemberReport;
use crate::cluster::view::ClusterView;
use crate::features::restore::leader::awaited;

/// How many members the cluster can lose now, in the worst case.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FaultTolerance {
    /// Standbys that can fail at once without blocking commits or changing the sync quorum. `None`
    /// if commits are already blocked or there is no primary.
    pub standbys: Option<u32>,
    /// Standbys that can fail together with the primary while a successor still provably has every
    /// acknowledged commit. `None` if even the loss of the primary alone is not tolerated.
    pub with_primary: Option<u32>,
    /// `standbys` is limited by the Raft quorum rather than the sync quorum.
    pub votes_limit_standbys: bool,
    /// `with_primary` is limited by the Raft quorum rather than the sync quorum.
    pub votes_limit_with_primary: bool,
}

/// Computes the fault tolerance, given the standbys that currently acknowledge commits.
pub fn fault_tolerance(view: &ClusterView, acknowledging: &BTreeSet<MemberName>) -> FaultTolerance {
    let state = view.state;
    let Some(epoch_state) = state.granted() else {
        return FaultTolerance::default();
    };
    let reachable = reachable_standbys(view, &epoch_state.holder);
    let spare = spare_votes(view);
    let of_epoch = state.live_quorums.iter();
    let of_epoch: Vec<&SyncQuorum> = of_epoch
        .filter(|rule| rule.epoch == epoch_state.epoch)
        .collect();
    // During a change, PostgreSQL may apply any of the live sync quorums.
    let by_rule = of_epoch
        .iter()
        .map(|rule| match rule.k {
            0 => signed(reachable.len()),
            k => {
                let named = rule.set.keys().filter(|name| acknowledging.contains(*name));
                signed(named.count()) - i64::from(k)
            }
        })
        .min()
        .unwrap_or(-1);
    let standbys = by_rule.min(spare);
    let together = match state.settings.mode {
        Mode::Async => -1,
        Mode::Sync | Mode::Strict => spare_with_primary(view, &reachable),
    };
    // The primary's own vote is lost too.
    let with_primary = together.min(spare - 1);
    FaultTolerance {
        standbys: (by_rule >= 0).then(|| unsigned(standbys)),
        with_primary: u32::try_from(with_primary).ok(),
        votes_limit_standbys: by_rule >= 0 && standbys < by_rule,
        votes_limit_with_primary: together >= 0 && with_primary < together,
    }
}

/// How many reachable standbys can fail with the primary while the rest still block every live sync
/// quorum and include a candidate. Negative if the primary alone cannot fail.
fn spare_with_primary(view: &ClusterView, reachable: &[&MemberReport]) -> i64 {
    let promotable = reachable
        .iter()
        .filter(|report| report.not_promotable.is_empty())
        .filter(|report| {
            view.state.members.contains_key(&report.member)
                && view.state.tags_of(&report.member).priority() > 0
        });
    let spare_candidates = signed(promotable.count()) - 1;
    let rules = with_joint_quorums(&view.state.live_quorums);
    let by_rules = rules.iter().map(|rule| spare_seals(rule, reachable));
    by_rules.fold(spare_candidates, i64::min)
}

/// How many more reachable standbys could seal than `rule` needs; negative if there are too few.
pub(crate) fn spare_seals(rule: &SyncQuorum, reachable: &[&MemberReport]) -> i64 {
    let in_both = reachable
        .iter()
        .filter(|report| is_named(rule, report))
        .count();
    // Blocking a quorum of k out of n takes n - k + 1 seals.
    signed(in_both) + i64::from(rule.k) - 1 - signed(rule.set.len())
}

/// Whether `rule` names this member with its current data directory.
pub(crate) fn is_named(rule: &SyncQuorum, report: &MemberReport) -> bool {
    rule.set.get(&report.member).copied() == report.incarnation
}

/// The reports of the standbys that could seal: reachable, not busy, and with the incarnation
/// recorded in the cluster state.
pub(crate) fn reachable_standbys<'a>(
    view: &ClusterView<'a>,
    holder: &MemberName,
) -> Vec<&'a MemberReport> {
    let reports = view.reports;
    view.state
        .databases()
        .filter(|(name, member)| *name != holder && member.incarnation.is_some())
        .filter_map(|(name, member)| {
            view.fresh(name)?;
            let report = &*reports.get(name)?.report;
            let is_able = report.incarnation == member.incarnation && report.busy.is_none();
            is_able.then_some(report)
        })
        .collect()
}

/// How many voters can fail before the Raft quorum is lost; negative if it is already lost.
/// Unlimited while the voters are unknown.
fn spare_votes(view: &ClusterView) -> i64 {
    if view.voters.is_empty() {
        return i64::MAX;
    }
    let up = view
        .voters
        .iter()
        .filter_map(|node| view.state.member_of(*node))
        .filter(|(name, _)| view.fresh(name).is_some())
        .count();
    signed(up) - signed(view.voters.len() / 2 + 1)
}

fn signed(count: usize) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}

fn unsigned(count: i64) -> u32 {
    u32::try_from(count.max(0)).unwrap_or(u32::MAX)
}

impl FaultTolerance {
    /// Two sentences for operators: the tolerance for losing standbys, and for losing the primary.
    pub fn sentences(&self, mode: Mode) -> [String; 2] {
        let votes = |limits: bool| {
            if limits {
                " (limited by the Raft quorum)"
            } else {
                ""
            }
        };
        let first = match self.standbys {
            None => "commits are blocked, or there is no primary".to_owned(),
            Some(0) => "the next standby failure may block commits".to_owned(),
            Some(1) => "commits continue if 1 standby fails".to_owned(),
            Some(more) => format!("commits continue if {more} standbys fail"),
        };
        let second = match (self.with_primary, mode) {
            (None, Mode::Async) => {
                "a failover may lose acknowledged commits (mode async)".to_owned()
            }
            (None, _) if self.votes_limit_with_primary => {
                "no automatic failover if the primary fails: too few voters would remain".to_owned()
            }
            (None, Mode::Sync | Mode::Strict) => {
                "no automatic failover if the primary fails: no candidate is known to have \
                 every acknowledged commit"
                    .to_owned()
            }
            (Some(0), _) => "no data loss if only the primary fails".to_owned(),
            (Some(1), _) => "no data loss if the primary and 1 standby fail together".to_owned(),
            (Some(more), _) => {
                format!("no data loss if the primary and {more} standbys fail together")
            }
        };
        [
            first + votes(self.votes_limit_standbys),
            second + votes(self.votes_limit_with_primary),
        ]
    }
}

/// A failover that is blocked because it could lose acknowledged commits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlockedFailover {
    /// The members whose seals are needed, each with the age of its last report; `None` if this
    /// leader has received none.
    pub missing: Vec<(MemberName, Option<Duration>)>,
    /// A description of what a forced failover could lose.
    pub at_risk: String,
    /// The best sealed member; `None` if no member has sealed.
    pub to: Option<MemberName>,
}

impl BlockedFailover {
    /// The command that forces the failover and records the possible data loss.
    pub fn command(&self) -> Option<String> {
        let to = self.to.as_ref()?;
        Some(format!("clusterctl failover --to {to} --reason \"…\""))
    }
}

/// Describes the blocked failover, if the cluster is waiting for members that may hold the only
/// copy of an acknowledged commit.
pub fn blocked(view: &ClusterView) -> Option<BlockedFailover> {
    let state = view.state;
    let is_between = state.granted().is_none() && state.latest_epoch.is_some();
    // A restore waits for other conditions and reports them itself.
    if !is_between || state.settings.mode == Mode::Async || awaited(view).is_some() {
        return None;
    }
    let assessment = assess(view);
    let ledger = &state.ledger;
    let sealed: Vec<_> = assessment
        .sealed
        .iter()
        .filter(|seal| ledger.position(seal.timeline, seal.end).is_some())
        .cloned()
        .collect();
    let missing = seals::missing_seals(state, &sealed);
    // A reachable member that has not sealed yet will do so shortly and does not count as missing.
    if missing.is_empty()
        || assessment
            .unsealed
            .iter()
            .any(|name| missing.contains(name))
    {
        return None;
    }
    let (to, at_risk) = at_risk(view, &assessment, &missing);
    let report_age = |name: &MemberName| view.reports.get(name).map(|seen| seen.age);
    Some(BlockedFailover {
        missing: missing
            .iter()
            .map(|name| (name.clone(), report_age(name)))
            .collect(),
        at_risk,
        to,
    })
}

fn at_risk(
    view: &ClusterView,
    assessment: &Assessment,
    missing: &BTreeSet<MemberName>,
) -> (Option<MemberName>, String) {
    let names: Vec<&str> = missing.iter().map(MemberName::as_str).collect();
    let names = names.join(", ");
    let ledger = &view.state.ledger;
    let candidate = assessment
        .candidates
        .first()
        .map(|candidate| &candidate.seal);
    let best = || {
        let known = assessment.sealed.iter();
        known.max_by_key(|seal| ledger.position(seal.timeline, seal.end))
    };
    let Some((seal, position)) = candidate
        .or_else(best)
        .and_then(|seal| Some((seal, ledger.position(seal.timeline, seal.end)?)))
    else {
        let text = format!("all acknowledged commits, which may exist only on {names}");
        return (None, text);
    };
    let mut text = format!(
        "commits acknowledged after {} on timeline {}, which may exist only on {names}",
        seal.end, seal.timeline
    );
    let behind = known_lag(view, seal, assessment.best.unwrap_or(position));
    if behind > 0 {
        text = format!("{text}; at least {behind} bytes of reported WAL are missing");
    }
    (Some(seal.member.clone()), text)
}
