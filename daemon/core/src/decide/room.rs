//! A clone, and what is done when a second copy does not fit beside the old one.
//!
//! Nothing is destroyed before its replacement is proven. Removing the old copy first is the one
//! exception: the operator of this member allowed it, and enough good copies are seen elsewhere.

use std::time::Duration;

use crate::model::view::{MemberView, NoRoom, Seen};
use crate::model::{
    ClusterState, MemberName, MemberReport, PostgresStatus, Reign, Request, RequestId, RequestKind,
};

use super::member::{Action, MemberVerdict, act, idle};
use super::reason::Reason;

/// Clones from the holder of `reign`, for this reason; or says why there is no room for it.
pub fn clone(
    view: &MemberView,
    reign: &Reign,
    request: Option<RequestId>,
    why: String,
) -> MemberVerdict {
    let is_primary_asked = is_primary_asked(view, request.as_ref());
    let asked = request.as_ref().and_then(|id| view.state.requests.get(id));
    let is_repair = asked.is_some_and(Request::is_repair);
    let is_from_backup = asked.is_some_and(|asked| {
        matches!(
            asked.kind,
            RequestKind::Reinit {
                from_backup: true,
                ..
            }
        )
    });
    let primary = view.reports.get(&reign.holder).map(|seen| &seen.report);
    let avoids_primary = primary.is_some_and(|report| report.health.is_corrupt());
    // An operator who names the source overrides this.
    let refuses_primary = primary.is_some_and(MemberReport::is_confirmed_corrupt)
        && !is_from_backup
        && (is_repair || !is_primary_asked);
    let clone = |from: MemberName, in_place| Action::Clone {
        from,
        epoch: reign.epoch,
        request,
        in_place,
    };
    let Some(room) = view.no_room else {
        let is_eligible = |name: &MemberName, seen: &Seen| {
            let is_preferred =
                avoids_primary || view.state.tags_in_force(name, &seen.report.tags).clonefrom;
            refuses_primary || is_preferred && Some(name) != view.spent_donor
        };
        let donor = donor(view, reign, is_eligible).filter(|_| !is_primary_asked);
        if donor.is_none() && refuses_primary {
            return idle(Reason::CorruptSource(reign.holder.clone()));
        }
        let from = donor.unwrap_or(&reign.holder).clone();
        return act(clone(from.clone(), None), Reason::Clone(from, why));
    };
    // Whoever removes its old copy relies on nobody but the holder.
    let from = reign.holder.clone();
    let space = format!("needs {} bytes, has {}", room.needs_bytes, room.has_bytes);
    let corruption = (is_repair || avoids_primary)
        .then(|| "the old copy is kept because corruption was found".to_owned());
    match must_stay(view, reign, room).or(corruption) {
        Some(why) => idle(Reason::NoRoom(format!("{space}; {why}"))),
        None => act(
            clone(from.clone(), Some(room.needs_bytes)),
            Reason::CloneInPlace(from.clone(), space),
        ),
    }
}

/// After failed clones, replaces the source with any streaming standby. Other verdicts are unchanged.
pub(super) fn from_standby(view: &MemberView, mut verdict: MemberVerdict) -> MemberVerdict {
    if let Action::Clone { from, request, .. } = &mut verdict.action
        && let Reason::Clone(shown, _) = &mut verdict.reason
        && !is_primary_asked(view, request.as_ref())
        && let Some(reign) = view.state.followable()
        && let Some(standby) = donor(view, reign, |name, _| Some(name) != view.spent_donor)
    {
        from.clone_from(standby);
        shown.clone_from(standby);
    }
    verdict
}

fn is_primary_asked(view: &MemberView, request: Option<&RequestId>) -> bool {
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

/// Why a copy that is being made for `me` is not wanted any more: its request was taken back, or somebody insists on
/// another one. One in the place of the old copy is finished: nothing else is left there.
pub fn given_up(state: &ClusterState, me: &MemberName, under_way: &Action) -> Option<String> {
    let Action::Clone {
        request,
        in_place: None,
        ..
    } = under_way
    else {
        return None;
    };
    let is_open = |id: &RequestId| state.requests.get(id).is_some_and(|it| it.is_open());
    if request.as_ref().is_some_and(|id| !is_open(id)) {
        return Some("its request was taken back".to_owned());
    }
    let insists = |kind: &RequestKind| matches!(kind, RequestKind::Reinit { member, force: true, .. } if member == me);
    let open = state.open_requests();
    let newer = open
        .iter()
        .find(|it| Some(&it.id) != request.as_ref() && insists(&it.kind));
    newer.map(|it| format!("{} insists on another one", it.by))
}

/// An eligible standby that streams in this epoch spares the primary the work; it need not
/// have the newest row, as whoever is cloned goes on from there.
fn donor<'a>(
    view: &MemberView<'a>,
    reign: &Reign,
    is_eligible: impl Fn(&MemberName, &Seen) -> bool,
) -> Option<&'a MemberName> {
    let fits = |(name, seen): &(&'a MemberName, &Seen)| {
        *name != view.me
            && **name != reign.holder
            && is_eligible(name, seen)
            && !seen.report.health.is_corrupt()
            && !view.state.maintenance.contains_key(*name)
            && seen.age <= (view.times.renew * 4).max(Duration::from_millis(600))
            && follows(seen, reign)
    };
    // A copy of a standby begins at a checkpoint it has replayed: there must be one of this timeline.
    let holder = view.reports.get(&reign.holder)?;
    if holder.report.checkpointed < reign.epoch {
        return None;
    }
    view.reports.iter().find(fits).map(|(name, _)| name)
}

/// Why the old copy is not removed first.
fn must_stay(view: &MemberView, reign: &Reign, room: &NoRoom) -> Option<String> {
    if !view.clones_in_place {
        return Some("postgres.clone_in_place is off".to_owned());
    }
    if room.even_in_place {
        return Some("not even in the place of the old copy".to_owned());
    }
    if !reign.is_activated {
        return Some("the primary is not activated".to_owned());
    }
    let mut rules = view.state.live_rules.iter();
    if rules.any(|rule| rule.epoch != reign.epoch || rule.set.contains_key(view.me)) {
        return Some("a rule counts on this copy".to_owned());
    }
    if !is_primary(view, reign) {
        return Some(format!("{} is not seen as primary", reign.holder));
    }
    // With the primary alone there would be one good copy, and one disk from none.
    let streams = |(name, seen): (&MemberName, &Seen)| {
        name != view.me
            && *name != reign.holder
            && follows(seen, reign)
            && !seen.report.health.is_corrupt()
    };
    (!view.reports.iter().any(streams))
        .then(|| "no other standby streams: it would leave one good copy".to_owned())
}

fn is_primary(view: &MemberView, reign: &Reign) -> bool {
    view.reports.get(&reign.holder).is_some_and(|seen| {
        matches!(&seen.report.postgres, PostgresStatus::Primary(primary)
            if primary.timeline == reign.timeline)
    })
}

pub(super) fn follows(seen: &Seen, reign: &Reign) -> bool {
    let PostgresStatus::Standby(standby) = &seen.report.postgres else {
        return false;
    };
    let is_its =
        |it: &crate::model::postgres::Follows| it.member == reign.holder && it.epoch == reign.epoch;
    standby.follows.as_ref().is_some_and(is_its)
        && standby.receiver.as_ref().is_some_and(|it| it.is_streaming)
}
