//! Falls back to another candidate when a member cannot be promoted soon.

use std::time::Duration;

use crate::base::durability::Mode;
use crate::base::{Cause, EpochState, PostgresStatus};
use crate::cluster::command::Command;
use crate::cluster::reason::Reason;
use crate::cluster::report::MemberReport;
use crate::cluster::verdict::{Verdict, propose};
use crate::cluster::view::ClusterView;
use crate::features::failover::candidates::candidate::{NOT_IN_TIME, collect_seals, without};

/// The deadline when falling back has a cost: an operator chose the member, `async` mode would lose
/// commits, or the promotion itself has begun. Equal to the default of Patroni's
/// `primary_start_timeout`.
const EXTENDED_DEADLINE: Duration = Duration::from_secs(300);

/// Leader rule: revokes a grant whose holder is late, if another member is ready.
pub fn promotion_stalled(view: &ClusterView) -> Verdict {
    let Some(epoch_state) = view
        .state
        .granted()
        .filter(|epoch_state| epoch_state.fork.is_none())
    else {
        return Verdict::Pass;
    };
    let Some(report) = view.fresh(&epoch_state.holder) else {
        return Verdict::Pass;
    };
    let age = view.grant_age.unwrap_or(view.leading_for);
    // Once the promotion has begun, another member would have the same work to do.
    let is_advancing = report.health.failover.is_advancing && report.used >= epoch_state.epoch;
    if view.state.pause.is_some() || is_advancing || age < deadline(view, epoch_state, report) {
        return Verdict::Pass;
    }
    let all = collect_seals(view, epoch_state.epoch);
    let others = without(view, &all, |seal| {
        (seal.member == epoch_state.holder).then_some(NOT_IN_TIME)
    });
    let next = others.as_ref().and_then(|others| others.candidates.first());
    let is_last_resort = age >= EXTENDED_DEADLINE || !report.not_promotable.is_empty();
    let next = next.filter(|next| is_last_resort || !view.is_corrupt(&next.seal.member));
    if !next.is_some_and(|next| next.seal.is_running && !next.is_replay_blocked) {
        return Verdict::Pass;
    }
    propose(
        Command::Revoke {
            epoch: epoch_state.epoch,
            reason: Cause::PromotionStalled,
        },
        Reason::PromotionStalled(epoch_state.holder.clone()),
    )
}

fn deadline(view: &ClusterView, epoch_state: &EpochState, report: &MemberReport) -> Duration {
    let is_unused = report.used < epoch_state.epoch;
    if is_unused && !report.not_promotable.is_empty() {
        return Duration::ZERO;
    }
    let is_recovered =
        matches!(&report.postgres, PostgresStatus::Standby(standby) if standby.at_end_of_wal);
    let is_requested = epoch_state.reason.is_requested() || view.state.moving_request().is_some();
    if is_unused && !is_recovered && !is_requested && view.state.settings.mode != Mode::Async {
        view.times.lease / 2
    } else {
        EXTENDED_DEADLINE
    }
}
