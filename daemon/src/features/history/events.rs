//! The replicated history as an event stream, for gRPC `Events.Follow` and HTTP `/events`.
//!
//! A subscriber's only state is a Raft log index, and events come from the local copy of the
//! history, so a client can resume on any member. A slow subscriber has a bounded queue and is
//! eventually disconnected.

use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use cluster_core::base::text::shortened;
use cluster_core::base::timestamp::timestamp_iso;
use cluster_core::features::history::display::Content;
use cluster_core::features::history::entry::{HISTORY_KEPT, HistoryEntry};
use cluster_core::{ClusterState, EventKind, PrimaryChange};
use cluster_proto::json::{embedded, extend};
use cluster_proto::v1;
use cluster_proto::v1::follow_events_reply::Told;
use futures_util::{Stream, StreamExt as _};
use serde_json::{Value, json};
use tokio::sync::mpsc::error::SendTimeoutError;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;

use crate::reconcile::local_status::LocalStatus;

/// Maximum number of concurrent subscribers on one member, gRPC and HTTP combined.
pub const MAX_SUBSCRIBERS: usize = 64;
/// Capacity of each subscriber's queue, in events.
const QUEUE_CAPACITY: usize = 64;
/// A subscriber whose queue stays full for this long is disconnected.
const SLOW_SUBSCRIBER_TIMEOUT: Duration = Duration::from_secs(10);

/// The actor recorded for automatic actions.
const CLUSTER_ACTOR: &str = "cluster";

/// Why a subscription was rejected or disconnected.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub enum SubscriptionError {
    /// The subscriber limit is reached.
    #[error(
        "this member has reached its limit of {MAX_SUBSCRIBERS} event subscribers; try another \
         member or retry later"
    )]
    TooMany,
    /// The subscriber's queue stayed full for this long.
    #[error(
        "subscriber is too slow: {QUEUE_CAPACITY} events have been queued for {} s; reconnect with \
         the last index received",
        .0.as_secs_f32()
    )]
    TooSlow(Duration),
}

/// Where a subscription starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// After this Raft log index.
    After(u64),
    /// With this many of the most recent events.
    Newest(usize),
}

/// The stream sent to a subscriber. An error is always the last item and gives the reason for the
/// disconnect.
pub type Events = Pin<Box<dyn Stream<Item = Result<Told, SubscriptionError>> + Send>>;

/// The subscribers to this member's events; cheap to clone.
#[derive(Clone)]
pub struct Subscribers {
    local_status: watch::Receiver<Arc<LocalStatus>>,
    permits: Arc<Semaphore>,
    send_timeout: Duration,
}

impl Subscribers {
    /// Serves the events in the history of this status receiver.
    pub fn new(local_status: watch::Receiver<Arc<LocalStatus>>) -> Subscribers {
        Subscribers {
            local_status,
            permits: Arc::new(Semaphore::new(MAX_SUBSCRIBERS)),
            send_timeout: SLOW_SUBSCRIBER_TIMEOUT,
        }
    }

    /// Overrides the timeout after which a slow subscriber is disconnected.
    pub fn with_send_timeout(self, send_timeout: Duration) -> Subscribers {
        Subscribers {
            send_timeout,
            ..self
        }
    }

    /// Streams the events starting at `from`, followed by future events unless `stops_at_end` is
    /// set.
    ///
    /// # Errors
    /// The subscriber limit is reached.
    pub fn subscribe(&self, from: Start, stops_at_end: bool) -> Result<Events, SubscriptionError> {
        let permit = Arc::clone(&self.permits).try_acquire_owned();
        let permit = permit.map_err(|_| SubscriptionError::TooMany)?;
        let (sender, receiver) = mpsc::channel(QUEUE_CAPACITY);
        let reason = Arc::new(OnceLock::new());
        let subscription = Subscription {
            local_status: self.local_status.clone(),
            sender,
            send_timeout: self.send_timeout,
            disconnect_reason: Arc::clone(&reason),
            _permit: permit,
        };
        tokio::spawn(subscription.run(from, stops_at_end));
        let last = futures_util::stream::once(async move { reason.get().copied() });
        let last = last.filter_map(async |reason| reason.map(Err));
        Ok(Box::pin(ReceiverStream::new(receiver).map(Ok).chain(last)))
    }
}

/// The task that sends events to one subscriber.
struct Subscription {
    local_status: watch::Receiver<Arc<LocalStatus>>,
    sender: mpsc::Sender<Told>,
    send_timeout: Duration,
    /// The reason for the disconnect, if it should be reported to the subscriber.
    disconnect_reason: Arc<OnceLock<SubscriptionError>>,
    _permit: OwnedSemaphorePermit,
}

impl Subscription {
    async fn run(mut self, from: Start, stops_at_end: bool) {
        let mut seen = match from {
            Start::After(index) => index,
            Start::Newest(count) => {
                index_before_last(&self.local_status.borrow().state.history, count)
            }
        };
        loop {
            let state = Arc::clone(&self.local_status.borrow_and_update().state);
            for item in unseen(&state, seen) {
                if let Told::Event(event) = &item {
                    seen = event.index;
                }
                match self.sender.send_timeout(item, self.send_timeout).await {
                    Ok(()) => {}
                    Err(SendTimeoutError::Closed(_)) => return,
                    Err(SendTimeoutError::Timeout(_)) => {
                        let _ = self
                            .disconnect_reason
                            .set(SubscriptionError::TooSlow(self.send_timeout));
                        return;
                    }
                }
            }
            if stops_at_end {
                return;
            }
            tokio::select! {
                () = self.sender.closed() => return,
                changed = self.local_status.changed() => if changed.is_err() { return },
            }
        }
    }
}

/// Returns the index that precedes the last `count` entries.
fn index_before_last(history: &[HistoryEntry], count: usize) -> u64 {
    let first = history.len().saturating_sub(count);
    let before = first
        .checked_sub(1)
        .and_then(|position| history.get(position));
    before.map_or(0, |entry| entry.index)
}

/// Returns the events after index `seen`, preceded by a gap notice if the history may have been
/// truncated past that index.
fn unseen(state: &ClusterState, seen: u64) -> Vec<Told> {
    let history = &state.history;
    let start = history.partition_point(|entry| entry.index <= seen);
    let oldest = history.first().filter(|_| history.len() >= HISTORY_KEPT);
    // A new subscriber (index 0) expects only the retained history, so it gets no gap notice.
    let forgotten = oldest
        .filter(|oldest| seen > 0 && seen < oldest.index)
        .map(|oldest| {
            Told::Forgotten(v1::Forgotten {
                after: seen,
                oldest: oldest.index,
            })
        });
    let events = history[start..].iter();
    let events = events.map(|entry| Told::Event(event(state, entry)));
    forgotten.into_iter().chain(events).collect()
}

/// Returns the last `count` events, oldest first.
pub fn newest(state: &ClusterState, count: usize) -> Vec<v1::Event> {
    let history = &state.history;
    let newest = history[history.len().saturating_sub(count)..].iter();
    newest.map(|entry| event(state, entry)).collect()
}

/// Returns all retained events after index `seen`.
pub fn events_after(state: &ClusterState, seen: u64) -> impl Iterator<Item = v1::Event> + '_ {
    let start = state.history.partition_point(|entry| entry.index <= seen);
    state.history[start..]
        .iter()
        .map(|entry| event(state, entry))
}

/// Formats the time of an event as ISO 8601.
pub fn time(event: &v1::Event) -> String {
    timestamp_iso(event.at_unix_ms)
}

fn event(state: &ClusterState, entry: &HistoryEntry) -> v1::Event {
    let entry = entry.without_secrets(state);
    v1::Event {
        index: entry.index,
        at_unix_ms: entry.at_unix_ms,
        epoch: entry.epoch.0,
        what: entry.what.to_string(),
        member: entry
            .member
            .as_ref()
            .map(ToString::to_string)
            .unwrap_or_default(),
        timeline: entry.timeline.map(|timeline| timeline.0),
        lsn: entry.lsn.map(|lsn| lsn.0),
        reason: shortened(&entry.reason),
        who: entry.actor(state).unwrap_or(CLUSTER_ACTOR).to_owned(),
        outcome: entry.outcome().map_or("", <&str>::from).to_owned(),
        outage_ms: entry.outage_ms,
        detail: json!(entry.detail()).to_string(),
    }
}

/// The kind and the facts of an event.
pub(crate) fn content(event: &v1::Event) -> Content<'_> {
    Content::new(&event.what, embedded(&event.detail), &event.reason)
}

/// Converts an event to JSON, for `/events` and the web UI.
pub fn json(event: &v1::Event) -> Value {
    let time = timestamp_iso(event.at_unix_ms);
    let message = content(event).message();
    extend(event, json!({ "time": time, "message": message }))
}

/// The change of primary that the event begins, turns into a failure, or completes.
pub(crate) fn change_of(event: &v1::Event, state: &ClusterState) -> Option<PrimaryChange> {
    let kind = content(event).kind;
    let mut changes = state.primary_changes().into_iter();
    changes.rfind(|change| match kind {
        EventKind::Activated => change
            .activation
            .is_some_and(|end| end.index == event.index),
        EventKind::Revoked | EventKind::Released => {
            change.failure_index == Some(event.index) || change.began_unix_ms == event.at_unix_ms
        }
        _ => false,
    })
}

/// [`change_of`] in the form that clients receive.
pub(crate) fn account_of(event: &v1::Event, state: &ClusterState) -> Option<v1::PrimaryChange> {
    change_of(event, state)
        .as_ref()
        .map(crate::peer::wire::primary_change)
}
