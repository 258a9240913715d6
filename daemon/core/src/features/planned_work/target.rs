//! Which standby can take over in a switchover.

use crate::base::finding::Code;
use crate::base::{EpochState, MemberName, PostgresStatus};
use crate::cluster::view::ClusterView;
use crate::features::failover::rank::Rank;

/// The maximum replay lag, in bytes, of a switchover target: one default-size WAL segment.
pub const SWITCHOVER_LAG: u64 = 16 * 1024 * 1024;

/// The requested or best switchover target, or why none can take over now.
pub fn switchover_target(
    view: &ClusterView,
    wanted: Option<&MemberName>,
) -> Result<MemberName, String> {
    best_target(view, |name| wanted.is_none_or(|wanted| wanted == name))
}

/// The best eligible standby that can take over now.
pub(crate) fn best_target(
    view: &ClusterView,
    is_eligible: impl Fn(&MemberName) -> bool,
) -> Result<MemberName, String> {
    let Some(epoch_state) = view
        .state
        .granted()
        .filter(|epoch_state| epoch_state.is_activated)
    else {
        return Err("there is no active primary to switch over from".to_owned());
    };
    let primary = &epoch_state.holder;
    if view
        .fresh(primary)
        .is_some_and(|report| report.health.fails(Code::InboundCalls))
    {
        return Err(format!("the Raft leader cannot connect to {primary}"));
    }
    let mut ready = Vec::new();
    let mut refused = Vec::new();
    for (name, _) in view
        .state
        .databases()
        .filter(|(name, _)| **name != epoch_state.holder)
    {
        if !is_eligible(name) {
            continue;
        }
        match may_take_over(view, epoch_state, name) {
            Ok(rank) => ready.push(rank),
            Err(why) => refused.push(format!("{name} {why}")),
        }
    }
    match ready.into_iter().min() {
        Some(best) => Ok(best.member),
        None if refused.is_empty() => Err("there is no other database member".to_owned()),
        None => Err(refused.join("; ")),
    }
}

/// The member's rank, or why it cannot take over.
pub(super) fn may_take_over(
    view: &ClusterView,
    epoch_state: &EpochState,
    name: &MemberName,
) -> Result<Rank<()>, String> {
    let Some(report) = view.fresh(name) else {
        return Err("is unreachable".to_owned());
    };
    if let Some(why) = view.state.never_promoted(name) {
        return Err(why.to_owned());
    }
    if let Some(why) = report.not_promotable.first() {
        return Err(why.clone());
    }
    let PostgresStatus::Standby(standby) = &report.postgres else {
        return Err(format!("is {}", report.postgres.as_str()));
    };
    // A switchover must not have to wait for a paused standby to replay its backlog.
    if standby.replay_paused {
        return Err("has paused WAL replay (run pg_wal_replay_resume())".to_owned());
    }
    let follows = standby
        .follows
        .as_ref()
        .filter(|follows| follows.epoch == epoch_state.epoch);
    let streams = standby
        .receiver
        .as_ref()
        .is_some_and(|receiver| receiver.is_streaming);
    match follows.filter(|_| streams) {
        None if standby.is_archive_only => {
            return Err("restores WAL from the archive only (nostream)".to_owned());
        }
        None => return Err("is not streaming from the primary".to_owned()),
        Some(follows) if follows.member != epoch_state.holder => {
            let source = &follows.member;
            return Err(format!(
                "streams from {source} instead of the primary (replicatefrom)"
            ));
        }
        Some(_) => {}
    }
    let behind = view
        .fresh(&epoch_state.holder)
        .and_then(|report| match &report.postgres {
            PostgresStatus::Primary(primary) => Some(primary.flushed),
            _ => None,
        })
        .map_or(0, |flushed| standby.replayed.bytes_behind(flushed));
    if behind > SWITCHOVER_LAG {
        return Err(format!("has a replay lag of {behind} bytes"));
    }
    Ok(Rank::of(view, name, (), standby.end_of_wal()))
}
