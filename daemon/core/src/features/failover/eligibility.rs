//! Decides whether a member offers itself for promotion.

use std::collections::BTreeMap;
use std::time::Duration;

use super::member::storage::promotion_obstacle;
use crate::base::collations::{CollationFacts, PrimaryCollations};
use crate::base::finding::Code;
use crate::base::lease::BootTime;
use crate::base::{MemberName, PostgresStatus};
use crate::cluster::report::ReceivedReport;
use crate::cluster::retry::Retries;
use crate::cluster::state::ClusterState;
use crate::cluster::view::MemberView;

/// After `pre_promote` refuses, this member is not a candidate for this long. That is enough to try
/// all the others; if none succeeds, it is tried again.
const PRE_PROMOTE_RETRY_DELAY: Duration = Duration::from_secs(10);

/// The reasons why this member cannot be promoted now. `refused_at` is when its `pre_promote` hook
/// last failed. Each continues a sentence that begins with the member's name.
pub fn promotion_blockers(
    view: &MemberView,
    retries: &Retries,
    refused_at: Option<BootTime>,
    collations: &CollationFacts,
) -> Vec<String> {
    let health = view.health;
    let was_refused = refused_at.is_some_and(|at| view.now.since(at) < PRE_PROMOTE_RETRY_DELAY);
    let is_paused =
        matches!(view.postgres, PostgresStatus::Standby(standby) if standby.has_low_parameter);
    let missing = health.failover.missing_volume.iter();
    let storage = promotion_obstacle(view).map(|cause| format!("has a problem: {cause}"));
    let conditions = [
        retries.not_promotable(view.now),
        was_refused.then_some("was refused by pre_promote recently"),
        is_paused.then_some(
            "has paused its WAL replay because a parameter is lower than on the primary; restart it",
        ),
        storage.as_deref(),
        health
            .fails(Code::InboundCalls)
            .then_some("accepts no connections from the Raft leader"),
        health.membership.is_leaving.then_some("is shutting down"),
    ];
    let mismatch = collations
        .promotion_blocker(view.me)
        .filter(|_| !view.state.settings.accept_other_collations);
    missing
        .map(|missing| format!("has incomplete data: {}", missing.message))
        .chain(conditions.into_iter().flatten().map(str::to_owned))
        .chain(mismatch)
        .collect()
}

/// What a member that knew `known` knows after seeing `reports`; `None` if nothing changes.
///
/// A new Raft leader passes on the reports from its earlier terms. An old report is therefore
/// ignored, and one that lacks a locale does not remove it. The holder of a grant counts only once
/// it admits clients, because until then the indexes have its predecessor's order.
pub fn updated_collations(
    known: Option<&PrimaryCollations>,
    state: &ClusterState,
    reports: &BTreeMap<MemberName, ReceivedReport>,
) -> Option<PrimaryCollations> {
    let member = &state.granted().filter(|it| it.is_activated)?.holder;
    let seen = reports.get(member);
    let seen = seen.filter(|seen| seen.age <= state.settings.times().lease)?;
    let health = &seen.report.health;
    let of_defaults = health.failover.collations.as_ref()?;
    let of_objects = health.status.host.iter().flat_map(|it| &it.collations);
    let earlier = known.filter(|known| known.member == *member);
    let mut collations = earlier.map(|it| it.collations.clone()).unwrap_or_default();
    for reported in of_objects.chain([of_defaults]) {
        collations.0.extend(reported.0.clone());
    }
    let mut sort_orders = earlier.map(|it| it.sort_orders.clone()).unwrap_or_default();
    for (name, order) in health.status.host.iter().flat_map(|it| &it.sort_orders) {
        let orders = sort_orders.entry(name.clone()).or_default();
        orders.retain(|it| it != order);
        orders.push(order.clone());
    }
    let latest = PrimaryCollations {
        member: member.clone(),
        collations,
        sort_orders,
    };
    Some(latest).filter(|latest| Some(latest) != known)
}
