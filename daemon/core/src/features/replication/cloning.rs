//! Chooses the source of a clone, and handles a volume that is too small for a second copy.
//!
//! The old data directory is kept until its replacement is verified. The only exception is
//! `clone_in_place`, and only while enough intact copies exist on other members.

use std::time::Duration;

use crate::base::{EpochState, MemberName, PostgresStatus, RequestId};
use crate::cluster::action::{Action, MemberVerdict, act, idle};
use crate::cluster::reason::Reason;
use crate::cluster::report::{MemberReport, ReceivedReport};
use crate::cluster::view::{InsufficientSpace, MemberView};
use crate::features::planned_work::state::request::{Request, RequestKind};

/// Clones this member for the given cause, or reports why it cannot be cloned.
pub fn clone(
    view: &MemberView,
    epoch_state: &EpochState,
    request: Option<RequestId>,
    why: String,
) -> MemberVerdict {
    let is_primary_asked = requests_primary(view, request.as_ref());
    let reinit_request = request.as_ref().and_then(|id| view.state.requests.get(id));
    let is_repair = reinit_request.is_some_and(Request::is_repair);
    let is_from_backup = reinit_request.is_some_and(|reinit_request| {
        matches!(
            reinit_request.kind,
            RequestKind::Reinit {
                from_backup: true,
                ..
            }
        )
    });
    let primary = view
        .reports
        .get(&epoch_state.holder)
        .map(|seen| &*seen.report);
    let avoids_primary = primary.is_some_and(|report| report.health.is_corrupt());
    // An operator who names the source overrides this.
    let refuses_primary = primary.is_some_and(MemberReport::is_confirmed_corrupt)
        && !is_from_backup
        && (is_repair || !is_primary_asked);
    let clone = |from: MemberName, in_place| Action::Clone {
        from,
        epoch: epoch_state.epoch,
        request,
        in_place,
    };
    let Some(shortage) = view.insufficient_space else {
        let is_eligible = |name: &MemberName, seen: &ReceivedReport| {
            let is_preferred =
                avoids_primary || view.state.effective_tags(name, &seen.report.tags).clonefrom;
            refuses_primary || is_preferred && Some(name) != view.failed_clone_source
        };
        let donor = donor(view, epoch_state, is_eligible).filter(|_| !is_primary_asked);
        if donor.is_none() && refuses_primary {
            return idle(Reason::CorruptSource(epoch_state.holder.clone()));
        }
        let from = donor.unwrap_or(&epoch_state.holder).clone();
        return act(clone(from.clone(), None), Reason::Clone(from, why));
    };
    // A clone in place has no copy to fall back on, so it never uses a standby as its source.
    let from = epoch_state.holder.clone();
    let space = format!(
        "{} bytes needed, {} available",
        shortage.needs_bytes, shortage.has_bytes
    );
    let corruption = (is_repair || avoids_primary)
        .then(|| "the old copy is kept because corruption was found".to_owned());
    match why_keep_old_data(view, epoch_state, shortage).or(corruption) {
        Some(why) => idle(Reason::NoSpace(format!("{space}; {why}"))),
        None => act(
            clone(from.clone(), Some(shortage.needs_bytes)),
            Reason::CloneInPlace(from.clone(), space),
        ),
    }
}

/// After failed clones, replaces the source with any streaming standby. Other verdicts are unchanged.
pub(crate) fn from_standby(view: &MemberView, mut verdict: MemberVerdict) -> MemberVerdict {
    if let Action::Clone { from, request, .. } = &mut verdict.action
        && let Reason::Clone(shown, _) = &mut verdict.reason
        && !requests_primary(view, request.as_ref())
        && let Some(epoch_state) = view.state.followable()
        && let Some(standby) = donor(view, epoch_state, |name, _| {
            Some(name) != view.failed_clone_source
        })
    {
        from.clone_from(standby);
        shown.clone_from(standby);
    }
    verdict
}

fn requests_primary(view: &MemberView, request: Option<&RequestId>) -> bool {
    let request = request.and_then(|id| view.state.requests.get(id));
    request.is_some_and(|request| {
        matches!(
            request.kind,
            RequestKind::Reinit {
                from_primary: true,
                ..
            }
        )
    })
}

/// An eligible standby that streams in this epoch, to take load off the primary. It may lag,
/// because the clone catches up by streaming.
fn donor<'a>(
    view: &MemberView<'a>,
    epoch_state: &EpochState,
    is_eligible: impl Fn(&MemberName, &ReceivedReport) -> bool,
) -> Option<&'a MemberName> {
    let fits = |(name, seen): &(&'a MemberName, &ReceivedReport)| {
        *name != view.me
            && **name != epoch_state.holder
            && is_eligible(name, seen)
            && !seen.report.health.is_corrupt()
            && !view.state.maintenance.contains_key(*name)
            && seen.age <= (view.times.renew * 4).max(Duration::from_millis(600))
            && follows(seen, epoch_state)
    };
    // A base backup from a standby starts at a replayed checkpoint, so this timeline must have one.
    let holder = view.reports.get(&epoch_state.holder)?;
    if holder.report.checkpointed < epoch_state.epoch {
        return None;
    }
    view.reports.iter().find(fits).map(|(name, _)| name)
}

/// Why the old data directory must not be removed before the clone.
fn why_keep_old_data(
    view: &MemberView,
    epoch_state: &EpochState,
    shortage: &InsufficientSpace,
) -> Option<String> {
    if !view.clones_in_place {
        return Some("postgres.clone_in_place is off".to_owned());
    }
    if shortage.even_in_place {
        return Some("the clone would not fit even without the old data directory".to_owned());
    }
    if !epoch_state.is_activated {
        return Some("the primary is not active yet".to_owned());
    }
    let mut rules = view.state.live_quorums.iter();
    if rules.any(|rule| rule.epoch != epoch_state.epoch || rule.set.contains_key(view.me)) {
        return Some("this copy may still be needed to protect acknowledged commits".to_owned());
    }
    if !is_primary(view, epoch_state) {
        return Some(format!(
            "{} is not known to be running as primary",
            epoch_state.holder
        ));
    }
    // Otherwise one disk failure on the primary would lose the last copy. A standby keeps streaming
    // during a reinit from the repository, but may give up its data at any moment.
    let is_reinitialized = |name: &MemberName| {
        view.state
            .open_requests()
            .iter()
            .any(|open| matches!(&open.kind, RequestKind::Reinit { member, .. } if member == name))
    };
    let streams = |(name, seen): (&MemberName, &ReceivedReport)| {
        name != view.me
            && *name != epoch_state.holder
            && follows(seen, epoch_state)
            && !seen.report.health.is_corrupt()
            && !is_reinitialized(name)
    };
    (!view.reports.iter().any(streams))
        .then(|| "no other standby is streaming, so only one copy would remain".to_owned())
}

fn is_primary(view: &MemberView, epoch_state: &EpochState) -> bool {
    view.reports.get(&epoch_state.holder).is_some_and(|seen| {
        matches!(&seen.report.postgres, PostgresStatus::Primary(primary)
            if primary.timeline == epoch_state.timeline)
    })
}

pub(crate) fn follows(seen: &ReceivedReport, epoch_state: &EpochState) -> bool {
    let PostgresStatus::Standby(standby) = &seen.report.postgres else {
        return false;
    };
    let is_primary = |upstream: &crate::base::postgres::Follows| {
        upstream.member == epoch_state.holder && upstream.epoch == epoch_state.epoch
    };
    standby.follows.as_ref().is_some_and(is_primary)
        && standby
            .receiver
            .as_ref()
            .is_some_and(|receiver| receiver.is_streaming)
}
