//! Keeps clients from reaching a server that would reject them. While another member is the primary,
//! a standby that is closed or too full to log them in refuses their connections, so that libpq tries
//! the next host. Any other closed server makes them wait, and so does the target of a switchover, whose
//! promotion would terminate them.

use std::time::Duration;

use cluster_core::features::planned_work::state::request::Step;
use cluster_core::{ClusterState, MemberName, PostgresStatus, RequestKind};
use cluster_host::error_chain;
use cluster_postgres::Reachability;
use tokio::time::{Instant, sleep};

use crate::reconcile::background::BackgroundTasks;

/// A postmaster begins to authenticate about 10 ms after it listens, however long it took until then.
const STARTUP_INTERVAL: Duration = Duration::from_millis(2);
/// Every reload ends a refusal, and held connections must not wait for long, so the request is repeated.
const REPEAT_INTERVAL: Duration = Duration::from_millis(100);
/// Delay after a failure, which usually means that the host lacks support.
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// The target of a switchover admits readers again if its promotion has not begun by then.
const TARGET_HOLD_LIMIT: Duration = Duration::from_secs(1);

impl BackgroundTasks {
    pub(crate) async fn maintain_reachability(mut self) {
        // An earlier daemon process may have left the server in any state.
        let mut is_open = false;
        let mut has_logged = false;
        let mut target_since = None;
        loop {
            let state = std::sync::Arc::clone(&self.state.borrow_and_update().state);
            let status = self.postgres_status.borrow_and_update().clone();
            let is_full = matches!(status, PostgresStatus::Standby(_))
                && self.findings.health().is_too_full_for_logins();
            target_since = is_next_primary(&self.me, &state)
                .then(|| target_since.unwrap_or_else(Instant::now));
            let wanted = || {
                // The promotion may have ended while the caller waited for its lock.
                let awaits_promotion = target_since
                    .is_some_and(|it| it.elapsed() < TARGET_HOLD_LIMIT)
                    && is_next_primary(&self.me, &self.state.borrow().state)
                    && !self.postgres.config().inputs().keeps_sessions;
                let is_closed = self.postgres.config().is_closed_to_clients();
                let rejects_logins = is_full || is_closed && is_rejoining(&status);
                if rejects_logins && has_other_primary(&self.me, &state) {
                    Reachability::Refused
                } else if is_closed || awaits_promotion {
                    Reachability::Held
                } else {
                    Reachability::Open
                }
            };
            let opens = wanted() == Reachability::Open;
            let mut is_listening = true;
            let delay = if opens && is_open || !status.is_running() {
                None
            } else {
                let result = self.postgres.set_reachability(wanted).await;
                is_open = opens && result.is_ok();
                is_listening = !matches!(result, Ok(false));
                match result {
                    Ok(true) => (!is_open).then_some(REPEAT_INTERVAL),
                    Ok(false) if matches!(status, PostgresStatus::Starting { .. }) => {
                        Some(STARTUP_INTERVAL)
                    }
                    // Without a postmaster, each attempt makes the guard scan `/proc`.
                    Ok(false) => Some(REPEAT_INTERVAL),
                    Err(_) if opens => Some(REPEAT_INTERVAL),
                    Err(error) => {
                        if !std::mem::replace(&mut has_logged, true) {
                            log_unsupported(&error);
                        }
                        Some(RETRY_DELAY)
                    }
                }
            };
            let changed = tokio::select! {
                changed = self.state.changed() => changed,
                changed = self.postgres_status.changed(), if delay.is_none() || !is_listening => changed,
                () = sleep(delay.unwrap_or_default()), if delay.is_some() => Ok(()),
            };
            if changed.is_err() {
                return;
            }
        }
    }
}

fn log_unsupported(error: &cluster_postgres::Error) {
    tracing::info!(
        error = error_chain(error),
        "could not refuse or hold TCP connections while closed to clients; libpq will not try the \
         next host after this one"
    );
}

/// Whether a server runs that is not known to follow an upstream. One that does may be chosen as
/// the source of a clone or of a cascading standby, even while it is closed to clients.
fn is_rejoining(status: &PostgresStatus) -> bool {
    match status {
        PostgresStatus::Standby(standby) => standby.follows.is_none(),
        PostgresStatus::Starting { .. } | PostgresStatus::Unresponsive { .. } => true,
        _ => false,
    }
}

/// Without another primary, clients have no host to continue to, and a candidate may need to fetch
/// WAL from this member.
fn has_other_primary(me: &MemberName, state: &ClusterState) -> bool {
    state.granted().is_some_and(|epoch| epoch.holder != *me)
}

/// Whether a switchover to this member has ended the old epoch, and not yet activated the new one.
fn is_next_primary(me: &MemberName, state: &ClusterState) -> bool {
    let is_target = state.moving_request().is_some_and(|request| {
        matches!(request.kind, RequestKind::Switchover { .. })
            && matches!(&request.step, Step::Drain { to } | Step::Moving { to } if to == me)
    });
    let granted = state.granted();
    is_target && granted.is_none_or(|epoch| epoch.holder == *me && !epoch.is_activated)
}

#[cfg(test)]
mod tests {
    use cluster_core::{
        Cause, Epoch, EpochState, Incarnation, Lsn, Phase, Request, RequestId, TimelineId,
    };

    use super::*;

    fn name(text: &str) -> MemberName {
        text.parse().expect("a member name")
    }

    #[test]
    fn a_switchover_holds_clients_only_on_its_target_and_only_between_the_epochs() {
        let id = RequestId("1".to_owned());
        let request = Request {
            id: id.clone(),
            kind: RequestKind::Switchover { to: None },
            by: String::new(),
            at_unix_ms: 0,
            index: 1,
            step: Step::Drain { to: name("b") },
            limit_ms: None,
        };
        for (holder, phase, is_activated, holds) in [
            ("a", Phase::Granted, true, false),
            ("a", Phase::Revoked, true, true),
            ("b", Phase::Granted, false, true),
            ("b", Phase::Granted, true, false),
            ("c", Phase::Granted, false, false),
        ] {
            let state = ClusterState {
                latest_epoch: Some(EpochState {
                    epoch: Epoch(2),
                    holder: name(holder),
                    incarnation: Incarnation(1),
                    timeline: TimelineId(2),
                    start: Lsn(0),
                    phase,
                    fork: None,
                    is_activated,
                    reason: Cause::FirstPrimary,
                    ended_because: None,
                }),
                requests: [(id.clone(), request.clone())].into(),
                ..ClusterState::default()
            };
            assert_eq!(
                is_next_primary(&name("b"), &state),
                holds,
                "{holder} {phase:?}"
            );
            assert!(!is_next_primary(&name("c"), &state));
        }
    }
}
