//! The conditions that a quorum recovery adds to the grant of an epoch.

use super::state::ARCHIVE_NOT_REPLAYED;
use crate::base::MemberName;
use crate::cluster::command::Command;
use crate::cluster::reason::Reason;
use crate::cluster::verdict::Verdict;
use crate::cluster::view::ClusterView;
use crate::features::failover::candidates::candidate::collect_seals;
use crate::features::planned_work::state::request::RequestKind;

/// Delays a grant until every lease of the old group has expired and every survivor has sealed, in
/// every mode. Only a forced failover may start before the end of the archive, and records the loss.
pub(crate) fn review(view: &ClusterView, verdict: Verdict) -> Verdict {
    let state = view.state;
    let Some((recovery, survivors)) = state.open_recovery() else {
        return verdict;
    };
    let Verdict::Propose(command, reason) = verdict else {
        return verdict;
    };
    let mut grant = match *command {
        Command::Grant(grant) => grant,
        other => return Verdict::Propose(Box::new(other), reason),
    };
    if state.epoch() == recovery.epoch && !view.lease_waited_out {
        return Verdict::Wait(Reason::LeaseRunning(view.wait_left));
    }
    let sealed = collect_seals(view, grant.epoch).sealed;
    let names = survivors.set.keys();
    let unsealed: Vec<MemberName> = names
        .filter(|name| !sealed.iter().any(|seal| seal.member == **name))
        .cloned()
        .collect();
    let request = state.moving_request();
    let is_forced =
        request.is_some_and(|request| matches!(request.kind, RequestKind::Failover { .. }));
    if !unsealed.is_empty() && !is_forced {
        return Verdict::Wait(Reason::Sealing(unsealed));
    }
    let start = state.ledger.position(grant.parent, grant.start);
    if let Some(end) = recovery.archived
        && start < state.ledger.position(end.timeline, end.lsn)
    {
        if !is_forced {
            // A stopped server has not replayed what it fetched.
            let stopped = sealed.into_iter().filter(|seal| !seal.is_running);
            let stopped: Vec<MemberName> = stopped.map(|seal| seal.member).collect();
            if !stopped.is_empty() {
                return Verdict::Wait(Reason::Sealing(stopped));
            }
            let cause = format!("{ARCHIVE_NOT_REPLAYED} from {} to {end}", grant.start);
            return Verdict::Wait(Reason::NoCandidate(vec![(grant.member.clone(), cause)]));
        }
        let archived = format!("the archived WAL from {} to {end}", grant.start);
        grant.loss_period_ms = None;
        grant.loss = Some(match grant.loss.take() {
            Some(other) => format!("{other}, and {archived}"),
            None => archived,
        });
    }
    Verdict::Propose(Box::new(Command::Grant(grant)), reason)
}
