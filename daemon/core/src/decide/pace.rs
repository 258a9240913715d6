//! When the loops may rest: what of a report is news, and whether anything is under way. How long a rest is, is
//! the loops' own; the simulation rests as they do, so that its clusters react no faster than real ones.

use crate::model::confirmation::{StandbySeen, SyncReport};
use crate::model::{ClusterState, MemberReport, PostgresStatus};

/// Whether the leader should look at once, and the member should tell at once, not at the next tick.
pub fn is_news(before: &MemberReport, now: &MemberReport) -> bool {
    let kind = |report: &MemberReport| std::mem::discriminant(&report.postgres);
    kind(before) != kind(now)
        || before.min_epoch != now.min_epoch
        || before.used != now.used
        || before.seal != now.seal
        || before.set_is_empty != now.set_is_empty
        || before.incarnation != now.incarnation
        || before.system_identifier != now.system_identifier
        || before.busy.is_some() != now.busy.is_some()
        || before.drained != now.drained
        || before.done_request != now.done_request
        || before.not_promotable != now.not_promotable
        || before.tags != now.tags
        || before.addresses != now.addresses
        || !confirms_alike(before, now)
}

/// What the leader decides on of a primary's commits is the same; ages alone are no news.
fn confirms_alike(before: &MemberReport, now: &MemberReport) -> bool {
    match (commits(before), commits(now)) {
        (Some((before, had_x)), Some((now, have_x))) => {
            let SyncReport {
                epoch,
                started_unix_ms,
                given,
                proven,
                unusable,
                standbys,
            } = before;
            had_x == have_x
                && *epoch == now.epoch
                && *started_unix_ms == now.started_unix_ms
                && *given == now.given
                && *proven == now.proven
                && *unusable == now.unusable
                && standbys.len() == now.standbys.len()
                && standbys.iter().zip(&now.standbys).all(is_alike)
        }
        (before, now) => before.is_none() && now.is_none(),
    }
}

/// What a primary tells of its commits, and how many standbys have what the proven rule asks for.
fn commits(report: &MemberReport) -> Option<(&SyncReport, usize)> {
    let sync = report.sync.as_ref()?;
    let PostgresStatus::Primary(primary) = &report.postgres else {
        return None;
    };
    let has_x = sync.proven.map_or(0, |proven| {
        let senders = primary.senders.iter();
        senders.filter(|it| it.flushed >= proven.x).count()
    });
    Some((sync, has_x))
}

fn is_alike((before, now): (&StandbySeen, &StandbySeen)) -> bool {
    let StandbySeen {
        member,
        incarnation,
        is_connected,
        proven_for_ms,
        late_for_ms,
        has_failed,
    } = before;
    *member == now.member
        && *incarnation == now.incarnation
        && *is_connected == now.is_connected
        && proven_for_ms.is_some() == now.proven_for_ms.is_some()
        && late_for_ms.is_some() == now.late_for_ms.is_some()
        && *has_failed == now.has_failed
}

/// Nothing is under way that the leader's next look would shorten.
pub fn leader_may_rest(state: &ClusterState) -> bool {
    state.granted().is_some_and(|reign| reign.is_activated)
        && !state.requests.values().any(|it| it.is_open())
}

/// The same for a member, by the code of its latest verdict; none before its first.
pub fn member_may_rest(state: &ClusterState, verdict: Option<&str>) -> bool {
    let is_open = state.granted().is_some_and(|reign| reign.is_activated);
    let is_calm = verdict.is_some_and(|code| matches!(code, "serving" | "following" | "witness"));
    let is_parked = matches!(
        verdict,
        Some("stopped-in-pause" | "backing-off" | "rewind-needs-consent")
    );
    (state.system_identifier.is_none() || is_parked || is_open && is_calm)
        && state.moving_request().is_none()
}
