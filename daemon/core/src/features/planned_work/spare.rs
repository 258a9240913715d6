//! Whether the cluster can do without a member's server during planned work.

use crate::base::postgres::Standby;
use crate::base::{MemberName, PostgresStatus};
use crate::cluster::view::ClusterView;
use crate::features::membership::absent::Absent;
use crate::features::replication::leader::facts::standby_facts;
use crate::features::replication::leader::quorum_change::sync_report;
use crate::features::replication::leader::selection::{Selection, StandbyFacts, select_quorum};

pub(super) fn standby<'a>(view: &'a ClusterView, name: &MemberName) -> Option<&'a Standby> {
    match &view.fresh(name)?.postgres {
        PostgresStatus::Standby(standby) => Some(standby),
        _ => None,
    }
}

/// Whether tags exclude every other member that is not `down` from a switchover.
pub(super) fn has_no_candidate(view: &ClusterView, holder: &MemberName, down: &Absent) -> bool {
    let mut others = view
        .state
        .databases()
        .filter(|(name, _)| *name != holder && !down.contains(name));
    let is_indirect = |standby: &Standby| {
        let follows = standby.follows.as_ref();
        standby.is_archive_only || follows.is_some_and(|upstream| upstream.member != *holder)
    };
    others.all(|(name, _)| {
        view.state.never_promoted(name).is_some() || standby(view, name).is_some_and(is_indirect)
    })
}

/// Whether there are candidates for a switchover, but all are down.
pub(super) fn lacks_candidate(view: &ClusterView, holder: &MemberName, down: &Absent) -> bool {
    has_no_candidate(view, holder, down) && !has_no_candidate(view, holder, &Absent::default())
}

/// Whether enough standbys that are neither `name` nor `down` may be synchronous.
fn has_enough_others(view: &ClusterView, name: &MemberName, down: &Absent) -> bool {
    let state = view.state;
    let holder = state.granted().map(|it| &it.holder);
    let others = state.databases().map(|(other, _)| other);
    let others = others.filter(|other| *other != name && Some(*other) != holder);
    let usable = others.filter(|other| state.sync_priority(other) > 0 && !down.contains(other));
    usable.count() as u64 >= u64::from(state.settings.wanted_k())
}

/// Whether commits depend on this standby only because other members are down.
pub(super) fn stands_in(view: &ClusterView, name: &MemberName, down: &Absent) -> bool {
    view.state.sync_priority(name) > 0
        && has_enough_others(view, name, &Absent::default())
        && !has_enough_others(view, name, down)
}

/// Whether commits continue without this standby, where that is possible at all: the sync quorum
/// without it must have enough standbys that acknowledge now. A standby that was just restarted
/// joins that quorum immediately, without probation.
pub(super) fn can_be_spared(view: &ClusterView, name: &MemberName, down: &Absent) -> bool {
    if !has_enough_others(view, name, down) {
        // If there are too few standbys in any case, commits block or degrade according to the mode.
        return !stands_in(view, name, down);
    }
    let rule = view.state.activated_quorum();
    let enough = rule.is_some_and(|rule| {
        let mut facts = standby_facts(view, sync_report(view));
        if let Some(standby) = facts.get_mut(name) {
            (standby.priority, standby.is_leaving) = (0, true);
        }
        let (k, set) = match select_quorum(&view.state.settings, rule, &facts) {
            Selection::Unchanged => (rule.k, rule.set.clone()),
            Selection::Changed(change) => (change.k, change.set),
            Selection::TooFew { .. } | Selection::PrimaryIsolated { .. } => return false,
        };
        let confirms = |other: &&MemberName| {
            *other != name && facts.get(*other).is_some_and(StandbyFacts::acknowledges)
        };
        let acknowledging = set.keys().filter(confirms).count() as u64;
        k >= view.state.settings.wanted_k() && acknowledging >= u64::from(k)
    });
    enough && view.state.live_quorums.len() == 1
}
