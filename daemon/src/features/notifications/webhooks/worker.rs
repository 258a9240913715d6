//! The task that delivers one webhook's events while this member is the Raft leader.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use cluster_core::cluster::state::Identity;
use cluster_core::{ClusterState, Estimate, RequestKind};
use cluster_host::clock::now_unix_ms;
use cluster_host::error_chain;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::endpoint::{Endpoint, Failure, Outcome};
use super::payload::{Source, resolves_outage};
use super::positions::Positions;
use super::queue::{Notification, Queue};
use crate::features::history::events::{account_of, change_of};
use crate::features::status::job_store::JobRecorder;
use crate::reconcile::local_status::{LocalStatus, WebhookStats};

/// The initial delay between attempts; it doubles up to `MAX_RETRY_DELAY`.
const INITIAL_RETRY_DELAY: Duration = Duration::from_secs(1);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(15);
/// How long an activation waits for its outage, which the leader records just after it.
const OUTAGE_WAIT: Duration = Duration::from_secs(1);

/// A delivery attempt, including the wait before it.
type Attempt = Pin<Box<dyn Future<Output = (Notification, Outcome)> + Send>>;

/// The state of a series of failed attempts.
#[derive(Default)]
struct Backoff {
    /// The doubling delay.
    delay: Duration,
    /// The wait before the next attempt, which `Retry-After` may make longer than `delay`.
    wait: Duration,
    /// The error that was logged last.
    error: String,
}

#[derive(Clone)]
pub(super) struct Worker {
    pub endpoint: Arc<Endpoint>,
    pub status: watch::Receiver<Arc<LocalStatus>>,
    pub positions: watch::Sender<Positions>,
    pub job: JobRecorder,
    pub stats: watch::Sender<Vec<WebhookStats>>,
}

impl Worker {
    pub async fn run(mut self) {
        let mut children = tokio::task::JoinSet::new();
        children.spawn(super::isolation::report(
            Arc::clone(&self.endpoint),
            self.status.clone(),
        ));
        children.spawn(report_obstacle(
            Arc::clone(&self.endpoint),
            self.job.clone(),
        ));
        loop {
            let latest = Arc::clone(&self.status.borrow_and_update());
            if latest.raft.is_ready_leader
                && let Some(identity) = &latest.state.identity
            {
                self.lead(identity, &latest.state).await;
                self.update_stats(|stats| (stats.pending, stats.oldest_unix_ms) = (None, None));
            }
            if self.status.changed().await.is_err() {
                return;
            }
        }
    }

    /// Delivers events until this member is no longer the leader.
    async fn lead(&mut self, identity: &Identity, state: &ClusterState) {
        let mut position = 0;
        self.positions
            .send_modify(|positions| position = positions.resume(self.name(), state));
        let mut queue = Queue::after(position, self.endpoint.hook.min_severity);
        queue.is_chat = self.endpoint.hook.format == crate::config::Service::Slack;
        let mut backoff = Backoff::default();
        let mut attempt: Option<Attempt> = None;
        // The last event, if it was rejected, and when. It delays no other event, but until there
        // is one, only sending it again can show that the endpoint works.
        let mut rejected: Option<(Notification, Instant)> = None;
        loop {
            let latest = Arc::clone(&self.status.borrow_and_update());
            if !latest.raft.is_ready_leader {
                return;
            }
            self.refill(&mut queue, &latest.state);
            if attempt.is_none() {
                rejected.take_if(|_| queue.front().is_some() || self.was_reloaded(&latest.state));
                attempt = match (queue.front(), &rejected) {
                    (Some(next), _) => Some(self.attempt(identity, next.clone(), backoff.wait)),
                    (None, Some((last, at))) => (at.elapsed() >= MAX_RETRY_DELAY)
                        .then(|| self.attempt(identity, last.clone(), Duration::ZERO)),
                    (None, None) => {
                        self.job.dismiss();
                        None
                    }
                };
            }
            let finished = tokio::select! {
                changed = self.status.changed() => match changed {
                    Ok(()) => None,
                    Err(_) => return,
                },
                finished = finish(&mut attempt) => Some(finished),
            };
            if let Some((notification, outcome)) = finished {
                attempt = None;
                let is_repeated = rejected.is_some() && !matches!(outcome, Outcome::Delivered);
                let is_rejected = matches!(outcome, Outcome::Rejected { is_fault: true, .. });
                rejected =
                    (is_repeated || is_rejected).then(|| (notification.clone(), Instant::now()));
                if !is_repeated && self.settle(notification.event.index, outcome, &mut backoff) {
                    queue.remove(&notification);
                    backoff = Backoff::default();
                }
            }
        }
    }

    /// Whether a reload has followed the failure, which gives up on a rejected event.
    fn was_reloaded(&self, state: &ClusterState) -> bool {
        let failed_at = self.job.record().at;
        let mut later = state
            .requests
            .values()
            .filter(|request| request.at_unix_ms > failed_at);
        later.any(|request| matches!(request.kind, RequestKind::Reload { .. }))
    }

    /// Queues new events, and publishes the queue's position and length.
    fn refill(&self, queue: &mut Queue, state: &ClusterState) {
        let webhook = self.name();
        let loss = queue.refill(state);
        if loss.overflowed > 0 {
            let events = loss.overflowed;
            tracing::error!(
                webhook,
                events,
                "dropped the oldest undelivered webhook events"
            );
        }
        if loss.has_gap {
            tracing::error!(
                webhook,
                "events left the history before their delivery to a webhook"
            );
        }
        self.positions
            .send_if_modified(|positions| positions.advance(webhook, queue.position()));
        self.update_stats(|stats| {
            stats.dropped += loss.overflowed + u64::from(loss.has_gap);
            stats.pending = Some(queue.pending());
            stats.oldest_unix_ms = queue.front().map(|next| next.event.at_unix_ms);
        });
    }

    fn attempt(&self, identity: &Identity, next: Notification, wait: Duration) -> Attempt {
        let endpoint = Arc::clone(&self.endpoint);
        let (cluster, id) = (identity.name.to_string(), identity.id.to_string());
        let mut status = self.status.clone();
        Box::pin(async move {
            sleep(wait).await;
            if resolves_outage(&next.event) {
                let is_final = |latest: &Arc<LocalStatus>| {
                    change_of(&next.event, &latest.state).is_none_or(|change| {
                        !change.kind.is_unplanned()
                            || matches!(change.outage, Estimate::Measured(_))
                    })
                };
                let _ = timeout(OUTAGE_WAIT, status.wait_for(is_final)).await;
            }
            let change = account_of(&next.event, &status.borrow().state);
            let source = Source {
                cluster: &cluster,
                id: &id,
                ordinal: next.ordinal,
                severity: next.severity,
                change: change.as_ref(),
            };
            let outcome = endpoint.deliver(source, &next.event).await;
            (next, outcome)
        })
    }

    /// Counts and logs an outcome. Returns whether the event needs no further attempt.
    fn settle(&self, index: u64, outcome: Outcome, backoff: &mut Backoff) -> bool {
        let (webhook, me) = (self.name(), self.status.borrow().me.clone());
        match outcome {
            Outcome::Delivered => {
                if !backoff.error.is_empty() {
                    tracing::info!(webhook, index, "webhook delivery resumed");
                }
                self.update_stats(|stats| stats.delivered += 1);
                self.job.succeeded(now_unix_ms());
                true
            }
            Outcome::Rejected { error, is_fault } => {
                if is_fault {
                    self.job
                        .failed(&me, &format!("an event was rejected: {error}"));
                } else {
                    self.job.dismiss();
                }
                tracing::error!(webhook, index, error, "webhook endpoint rejected an event");
                self.update_stats(|stats| {
                    stats.failed += 1;
                    stats.dropped += 1;
                });
                true
            }
            Outcome::Failed(failure) => {
                if failure.error != backoff.error {
                    log_failure(webhook, index, &failure);
                }
                self.update_stats(|stats| stats.failed += 1);
                self.job.failed(&me, &failure.error);
                backoff.delay = (backoff.delay * 2).clamp(INITIAL_RETRY_DELAY, MAX_RETRY_DELAY);
                backoff.wait = backoff.delay.max(failure.retry_after);
                backoff.error = failure.error;
                false
            }
        }
    }

    fn name(&self) -> &str {
        &self.endpoint.hook.name
    }

    fn update_stats(&self, update: impl FnOnce(&mut WebhookStats)) {
        self.stats.send_modify(|all| {
            if let Some(stats) = all.iter_mut().find(|stats| stats.name == self.name()) {
                update(stats);
            }
        });
    }
}

/// Reports a webhook that this member could not call, before there is an event for it.
async fn report_obstacle(endpoint: Arc<Endpoint>, job: JobRecorder) {
    while let Err(error) = endpoint.client() {
        job.set_obstacle(Some(format!(
            "{}; install ca-certificates",
            error_chain(&error)
        )));
        sleep(MAX_RETRY_DELAY).await;
    }
    job.set_obstacle(None);
}

/// Waits for the attempt, or forever if there is none.
async fn finish(attempt: &mut Option<Attempt>) -> (Notification, Outcome) {
    match attempt {
        Some(attempt) => attempt.as_mut().await,
        None => std::future::pending().await,
    }
}

fn log_failure(webhook: &str, index: u64, failure: &Failure) {
    let error = failure.error.as_str();
    if failure.is_misconfigured {
        tracing::error!(
            webhook,
            index,
            error,
            "webhook endpoint refused the key or URL; retrying"
        );
    } else {
        tracing::warn!(
            webhook,
            index,
            error,
            "could not deliver a webhook event; retrying"
        );
    }
}
