//! Builds the grant for the chosen candidate: its timeline and first synchronous quorum.

use crate::base::{
    Cause, Epoch, Phase, PostgresStatus, SealReport, SyncQuorum, SyncQuorumId, TimelineId,
    sync_quorum,
};
use crate::cluster::command::Command;
use crate::cluster::reason::Reason;
use crate::cluster::report::MemberReport;
use crate::cluster::verdict::{Verdict, propose};
use crate::cluster::view::ClusterView;
use crate::features::failover::candidates::candidate::{Assessment, Candidate};
use crate::features::failover::candidates::continuation::continues;
use crate::features::failover::commands::Grant;
use crate::features::history::detail::PossibleLoss;

/// Reported timelines further than this above the ledger's highest are ignored, because the
/// candidate must write a history file for every timeline id that is skipped.
const MAX_TIMELINES_SKIPPED: u32 = 100;

/// The timeline ids that a promoted standby cluster skips if it is not paired. Its source, if it
/// returns, then has to fail over this often before it uses the same id.
const TIMELINES_LEFT_TO_SOURCE: u32 = 8;

/// Grants the epoch once the old lease is released or has expired, or immediately to the former
/// primary (`docs/internals/design.md`, section 6).
pub(super) fn grant_when_lease_allows(
    view: &ClusterView,
    chosen: Candidate,
    assessment: &Assessment,
    loss: Option<PossibleLoss>,
) -> Verdict {
    let is_same = chosen.was_primary;
    if !(is_released(view) || view.lease_waited_out || is_same) {
        return Verdict::Wait(Reason::LeaseRunning(view.wait_left));
    }
    let member = chosen.seal.member.clone();
    let reason = match &view.state.latest_epoch {
        None => Reason::FirstPrimary(member),
        Some(_) if is_same => Reason::RestartInPlace(member),
        Some(_) => Reason::Chosen(member),
    };
    propose(
        Command::Grant(Box::new(make_grant(view, chosen, assessment, loss))),
        reason,
    )
}

pub(super) fn is_released(view: &ClusterView) -> bool {
    view.state
        .latest_epoch
        .as_ref()
        .is_none_or(|epoch_state| epoch_state.phase == Phase::Released)
}

/// The seals on a timeline in the ledger. Any other server has left the cluster's history.
pub(super) fn known_seals(view: &ClusterView, assessment: &Assessment) -> Vec<SealReport> {
    let ledger = &view.state.ledger;
    let is_known = |seal: &&SealReport| ledger.position(seal.timeline, seal.end).is_some();
    assessment.sealed.iter().filter(is_known).cloned().collect()
}

fn make_grant(
    view: &ClusterView,
    chosen: Candidate,
    assessment: &Assessment,
    loss: Option<PossibleLoss>,
) -> Grant {
    let state = view.state;
    let epoch = state.epoch().next();
    let ended = state
        .own_epoch_state()
        .and_then(|epoch_state| epoch_state.ended_because.clone());
    let reason = match (ended, &state.standby_leader) {
        (Some(cause), _) => cause,
        (None, Some(_)) => Cause::PromoteCluster,
        (None, None) => Cause::FirstPrimary,
    };
    let continues = continues(view, &chosen.seal) && chosen.seal.is_last(&assessment.sealed);
    let timeline = if continues {
        chosen.seal.timeline
    } else {
        next_timeline(view)
    };
    Grant {
        epoch,
        member: chosen.seal.member.clone(),
        incarnation: chosen.seal.incarnation,
        timeline,
        parent: chosen.seal.timeline,
        start: chosen.seal.end,
        first_quorum: first_quorum(view, epoch, &chosen.seal, assessment),
        sealed: known_seals(view, assessment),
        live: state.live_quorums.iter().map(|rule| rule.id).collect(),
        reason,
        loss_period_ms: loss
            .as_ref()
            .and_then(|loss| loss.period_ms)
            .filter(|_| state.has_typed_events()),
        loss: loss.map(|loss| loss.description),
        last_write_unix_ms: last_write(view, &chosen.seal),
        continues,
    }
}

/// The last write in the WAL with which a promoted site or a recovered cluster continues. No
/// member has seen the former primary stop, so the outage is measured from this time.
fn last_write(view: &ClusterView, chosen: &SealReport) -> Option<u64> {
    let state = view.state;
    if !state.is_site_promotion() && state.open_recovery().is_none() {
        return None;
    }
    let times = state.databases().filter_map(|(name, _)| {
        let report = view.fresh(name)?;
        let PostgresStatus::Standby(standby) = &report.postgres else {
            return None;
        };
        let commit = report.health.sites.last_commit.as_deref();
        let commit = commit.filter(|commit| commit.end.timeline == chosen.timeline);
        let time = commit.and_then(|commit| commit.last_commit_unix_ms);
        (standby.timeline == chosen.timeline).then_some(time.max(standby.replayed_at_unix_ms))?
    });
    times.max()
}

/// A timeline id that no member is known to have used. A server that was promoted manually has a
/// timeline outside the ledger, which must not be mistaken for the granted one.
fn next_timeline(view: &ClusterView) -> TimelineId {
    let (state, system) = (view.state, view.state.system_identifier);
    let highest = state.ledger.highest();
    let archived = state.backup_origin.as_ref().map(|it| it.highest_timeline);
    let highest = highest.max(
        state
            .site
            .reserved_timeline
            .max(archived)
            .unwrap_or(highest),
    );
    let used = view
        .reports
        .values()
        .map(|seen| &*seen.report)
        .filter(|report| system.is_some() && report.system_identifier == system)
        .flat_map(timelines_of)
        .filter(|timeline| timeline.0 <= highest.0.saturating_add(MAX_TIMELINES_SKIPPED))
        .fold(highest, TimelineId::max);
    match (&state.site.pairing, &state.standby_leader) {
        (Some(pairing), _) => pairing.side.timeline_after(used),
        (None, Some(_)) => TimelineId(used.0.saturating_add(TIMELINES_LEFT_TO_SOURCE)).next(),
        (None, None) => used.next(),
    }
}

/// Every timeline in a member's report.
fn timelines_of(report: &MemberReport) -> impl Iterator<Item = TimelineId> {
    let (one, other) = match &report.postgres {
        PostgresStatus::Stopped(stopped) => (
            Some(stopped.checkpoint_timeline),
            stopped.min_recovery_timeline,
        ),
        PostgresStatus::Standby(standby) => (Some(standby.timeline), None),
        PostgresStatus::Primary(primary) => (Some(primary.timeline), None),
        PostgresStatus::Unknown { .. }
        | PostgresStatus::Empty
        | PostgresStatus::Unusable { .. }
        | PostgresStatus::Starting { .. }
        | PostgresStatus::Unresponsive { .. }
        | PostgresStatus::Stopping => (None, None),
    };
    let sealed = report.seal.as_ref().map(|seal| seal.timeline);
    one.into_iter().chain(other).chain(sealed)
}

/// The first sync quorum of the new epoch; empty in `async` mode.
///
/// Otherwise it keeps the configured `k` and lists the sealed members whose WAL is a prefix of the
/// candidate's. If there are too few, commits block until others join or replication degrades.
/// During a restore, members with pre-restore data are left out even if their WAL matches, because
/// they keep that data untouched until the new primary is activated.
fn first_quorum(
    view: &ClusterView,
    epoch: Epoch,
    chosen: &SealReport,
    assessment: &Assessment,
) -> SyncQuorum {
    let state = view.state;
    let k = state.settings.wanted_k();
    let start = (chosen.timeline, chosen.end);
    let is_pre_restore = |seal: &SealReport| {
        let restore = state.restore.as_ref().filter(|restore| restore.is_open());
        let lineage = state.lineage.as_ref().filter(|_| restore.is_some());
        let at = state.ledger.position(seal.timeline, seal.end);
        lineage.is_some_and(|lineage| at.is_none_or(|at| at.epoch <= lineage.after))
    };
    let is_eligible = |seal: &&SealReport| {
        k > 0
            && !is_pre_restore(seal)
            && seal.member != chosen.member
            && state.sync_priority(&seal.member) > 0
            && sync_quorum::is_wal_prefix(&state.ledger, (seal.timeline, seal.end), start)
    };
    let sealed: Vec<&SealReport> = assessment.sealed.iter().filter(is_eligible).collect();
    // List stopped or starting members only if needed: the primary would first wait for them and
    // then have to remove them.
    let running = sealed.iter().filter(|seal| seal.is_running).count();
    let is_named = |seal: &&&SealReport| seal.is_running || running < k as usize;
    // Fewer than `k` are in the new primary's zone, so that every commit reaches another.
    let is_local = |name| state.settings.shares_zone(&chosen.member, name);
    let (mut local, remote): (Vec<&SealReport>, Vec<_>) = sealed
        .iter()
        .filter(is_named)
        .copied()
        .partition(|seal| is_local(&seal.member));
    if !remote.is_empty()
        || state.settings.requires_other_zone() && state.has_other_zone(&chosen.member)
    {
        local.truncate(k.saturating_sub(1) as usize);
    }
    SyncQuorum {
        id: SyncQuorumId(state.last_quorum.0 + 1),
        epoch,
        k,
        set: local
            .iter()
            .chain(&remote)
            .map(|seal| (seal.member.clone(), seal.incarnation))
            .collect(),
    }
}
