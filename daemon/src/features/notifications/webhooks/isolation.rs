//! Reports a lost quorum. There is no leader and no history then, so each member sends it itself.

use std::sync::Arc;
use std::time::Duration;

use cluster_core::base::delivery::{END_AFTER, START_AFTER};
use cluster_core::base::finding::Code;
use cluster_core::{Detail, EventKind};
use cluster_host::clock::now_unix_ms;
use cluster_proto::v1;
use tokio::sync::watch;
use tokio::time::sleep;

use super::endpoint::{Endpoint, Outcome};
use super::payload::{Severity, Source};
use crate::features::status::topology;
use crate::reconcile::local_status::LocalStatus;

const INTERVAL: Duration = Duration::from_secs(5);

fn is_isolated(local: &LocalStatus) -> bool {
    let voters = topology::voters(local, &topology::members(local, local.refreshed_at));
    let is_voter = local
        .raft
        .me
        .is_some_and(|me| local.raft.voters.contains(&me));
    let is_member =
        local.state.members.contains_key(&local.me) && local.state.last_primary.is_none();
    is_voter && is_member && !local.state.is_stopped() && voters.up <= voters.total / 2
}

/// Runs until it is dropped.
pub(super) async fn report(endpoint: Arc<Endpoint>, status: watch::Receiver<Arc<LocalStatus>>) {
    let (mut is_reported, mut differs_for) = (false, Duration::ZERO);
    loop {
        sleep(INTERVAL).await;
        let local = Arc::clone(&status.borrow());
        if is_isolated(&local) == is_reported {
            differs_for = Duration::ZERO;
            continue;
        }
        differs_for += INTERVAL;
        let delay = if is_reported { END_AFTER } else { START_AFTER };
        if differs_for > delay && send(&endpoint, &local, is_reported).await {
            (is_reported, differs_for) = (!is_reported, Duration::ZERO);
        }
    }
}

/// Returns whether the event needs no further attempt.
async fn send(endpoint: &Endpoint, local: &LocalStatus, has_ended: bool) -> bool {
    let (me, Some(identity)) = (&local.me, &local.state.identity) else {
        return false;
    };
    let (kind, text) = if has_ended {
        (
            EventKind::ProblemEnded,
            format!("Resolved: {me} cannot reach a quorum"),
        )
    } else {
        (
            EventKind::ProblemStarted,
            format!(
                "{me} cannot reach a quorum: unless the other members have one, no writes are accepted"
            ),
        )
    };
    let code = Code::Quorum.name();
    let event = v1::Event {
        index: local.applied_index,
        at_unix_ms: now_unix_ms(),
        epoch: local.state.epoch().0,
        what: kind.to_string(),
        member: me.to_string(),
        reason: format!("{code}: {text}"),
        detail: serde_json::json!(Detail::Problem(code.to_owned())).to_string(),
        who: "cluster".to_owned(),
        ..v1::Event::default()
    };
    let source = Source {
        cluster: identity.name.as_str(),
        id: &identity.id.0,
        // The time gives it an id that no event of the history has.
        ordinal: usize::try_from(event.at_unix_ms).unwrap_or(usize::MAX),
        severity: Severity::Critical,
        change: None,
    };
    match endpoint.deliver(source, &event).await {
        Outcome::Failed(failure) => {
            sleep(failure.retry_after).await;
            false
        }
        Outcome::Delivered | Outcome::Rejected { .. } => true,
    }
}
