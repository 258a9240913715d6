//! The open connections of one listener: their limit, and which one to close at the limit.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

/// Bounds the memory of connections if the descriptor limit is high.
const MAX_CONNECTIONS: usize = 1024;
/// Enough for the other members and a few clients.
const MIN_CONNECTIONS: usize = 16;
/// How many evicted connections may still hold their descriptors.
const MAX_CLOSING: usize = 4;

/// The connection limit of a TCP listener: a quarter of the descriptor limit, so that about half
/// remains for Raft, the guard and PostgreSQL.
///
/// The descriptor limit is not raised, because PostgreSQL and hooks would inherit it.
pub(super) fn connection_limit(descriptors: Option<u64>) -> usize {
    let share = descriptors.and_then(|limit| usize::try_from(limit / 4).ok());
    share
        .unwrap_or(MAX_CONNECTIONS)
        .clamp(MIN_CONNECTIONS, MAX_CONNECTIONS)
}

/// Why a listener closed a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
pub enum DropReason {
    /// It made room for a new connection.
    Evicted,
    /// No connection could make room for it.
    Refused,
    /// Its first request did not arrive in time.
    Timeout,
    /// Its TLS handshake failed, or its certificate is no longer trusted.
    Tls,
}

impl DropReason {
    /// Every reason.
    pub const ALL: [DropReason; 4] = [Self::Evicted, Self::Refused, Self::Timeout, Self::Tls];

    /// The value of the metric label.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// The connection counts of one listener.
#[derive(Debug)]
pub struct Counts {
    /// The value of the metric label.
    pub name: &'static str,
    open: AtomicU64,
    limit: AtomicU64,
    dropped: [AtomicU64; 4],
}

impl Counts {
    pub(super) const fn new(name: &'static str) -> Counts {
        Counts {
            name,
            open: AtomicU64::new(0),
            limit: AtomicU64::new(0),
            dropped: [const { AtomicU64::new(0) }; 4],
        }
    }

    /// The number of open connections.
    pub fn open(&self) -> u64 {
        self.open.load(Ordering::Relaxed)
    }

    /// The maximum number of open connections.
    pub fn limit(&self) -> u64 {
        self.limit.load(Ordering::Relaxed)
    }

    /// The number of connections closed for `reason`.
    pub fn dropped(&self, reason: DropReason) -> u64 {
        self.dropped[reason as usize].load(Ordering::Relaxed)
    }

    pub(super) fn record(&self, reason: DropReason) {
        self.dropped[reason as usize].fetch_add(1, Ordering::Relaxed);
    }
}

struct Entry {
    /// When the connection was opened or last had no request in flight.
    since: Instant,
    /// Requests that have no response yet.
    waiting: usize,
    /// Requests whose response is being sent, such as streams.
    responding: usize,
    is_member: bool,
    evicted: Arc<Notify>,
}

impl Entry {
    fn is_idle(&self) -> bool {
        self.waiting == 0 && self.responding == 0
    }
}

#[derive(Default)]
struct Entries {
    next_id: u64,
    by_id: BTreeMap<u64, Entry>,
    /// Evicted connections that are still open.
    closing: usize,
}

impl Entries {
    /// The connections that match `filter` and may be evicted, ordered by age when compared.
    fn candidates(&self, filter: fn(&Entry) -> bool) -> impl Iterator<Item = (Instant, u64)> {
        self.by_id
            .iter()
            .filter(move |(_, entry)| !entry.is_member && filter(entry))
            .map(|(id, entry)| (entry.since, *id))
    }

    /// Chooses the connection that has been idle the longest.
    ///
    /// A new connection is idle until its request arrives. If busy connections leave less than an
    /// eighth of the limit, a health check could be evicted before that. Then the oldest unanswered
    /// request gives way, or else the newest stream.
    fn victim(&self, limit: usize) -> Option<u64> {
        let idle = self.candidates(Entry::is_idle).min();
        let victim = if self.candidates(Entry::is_idle).count() >= limit.div_ceil(8) {
            idle
        } else {
            self.candidates(|entry| entry.waiting > 0 && entry.responding == 0)
                .min()
                .or_else(|| self.candidates(|entry| entry.responding > 0).max())
                .or(idle)
        };
        victim.map(|(_, id)| id)
    }
}

/// The open connections of one listener.
pub(super) struct Pool {
    limit: usize,
    pub(super) counts: &'static Counts,
    entries: Mutex<Entries>,
    /// Notified when an evicted connection has closed.
    closed: Notify,
}

impl Pool {
    pub(super) fn new(limit: usize, counts: &'static Counts) -> Arc<Pool> {
        let stored = u64::try_from(limit).unwrap_or(u64::MAX);
        counts.limit.store(stored, Ordering::Relaxed);
        Arc::new(Pool {
            limit,
            counts,
            entries: Mutex::default(),
            closed: Notify::new(),
        })
    }

    pub(super) fn is_full(&self) -> bool {
        self.entries.lock().by_id.len() >= self.limit
    }

    fn has_eviction_backlog(&self) -> bool {
        self.entries.lock().closing >= MAX_CLOSING
    }

    /// Waits until few evicted connections are still open. Their own tasks close them, and on a busy
    /// host the accept loop could outrun those.
    pub(super) async fn wait_for_evicted(&self) {
        while self.has_eviction_backlog() {
            self.closed.notified().await;
        }
    }

    /// Registers a new connection, evicting another at the limit. `None` if all are members'.
    pub(super) fn admit(self: &Arc<Self>) -> Option<Slot> {
        let mut entries = self.entries.lock();
        if entries.by_id.len() >= self.limit {
            let Some(victim) = entries.victim(self.limit) else {
                self.counts.record(DropReason::Refused);
                return None;
            };
            self.evict(&mut entries, victim);
        }
        let (id, evicted) = (entries.next_id, Arc::new(Notify::new()));
        entries.next_id += 1;
        let entry = Entry {
            since: Instant::now(),
            waiting: 0,
            responding: 0,
            is_member: false,
            evicted: Arc::clone(&evicted),
        };
        entries.by_id.insert(id, entry);
        self.counts.open.fetch_add(1, Ordering::Relaxed);
        let pool = Arc::clone(self);
        Some(Slot {
            usage: Usage { pool, id },
            evicted,
        })
    }

    /// Frees a descriptor, if a connection is idle.
    pub(super) fn evict_idle(&self) {
        let mut entries = self.entries.lock();
        let oldest = entries.candidates(Entry::is_idle).min();
        if let Some((_, id)) = oldest {
            self.evict(&mut entries, id);
        }
    }

    fn evict(&self, entries: &mut Entries, id: u64) {
        if let Some(entry) = entries.by_id.remove(&id) {
            entries.closing += 1;
            entry.evicted.notify_one();
            self.counts.record(DropReason::Evicted);
        }
    }
}

/// A connection's place in the pool, freed on drop.
pub(super) struct Slot {
    pub(super) usage: Usage,
    evicted: Arc<Notify>,
}

impl Slot {
    /// Completes when the connection must be closed to make room.
    pub(super) async fn evicted(&self) {
        self.evicted.notified().await;
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let Usage { pool, id } = &self.usage;
        let mut entries = pool.entries.lock();
        if entries.by_id.remove(id).is_none() {
            entries.closing -= 1;
            pool.closed.notify_one();
        }
        pool.counts.open.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Records how a connection is used. Has no effect once the connection is closed.
#[derive(Clone)]
pub(super) struct Usage {
    pool: Arc<Pool>,
    id: u64,
}

impl Usage {
    fn update(&self, change: impl FnOnce(&mut Entry)) {
        if let Some(entry) = self.pool.entries.lock().by_id.get_mut(&self.id) {
            change(entry);
        }
    }

    /// Protects the connection from eviction.
    pub(super) fn mark_as_member(&self) {
        self.update(|entry| entry.is_member = true);
    }

    pub(super) fn has_unanswered_request(&self) -> bool {
        let entries = self.pool.entries.lock();
        let entry = entries.by_id.get(&self.id);
        entry.is_some_and(|entry| entry.waiting > 0)
    }

    pub(super) fn begin_request(&self) -> InFlight {
        self.update(|entry| {
            if entry.is_idle() {
                entry.since = Instant::now();
            }
            entry.waiting += 1;
        });
        InFlight {
            usage: self.clone(),
            is_responding: false,
        }
    }
}

/// A request, until it is dropped with the body of its response.
pub(super) struct InFlight {
    usage: Usage,
    is_responding: bool,
}

impl InFlight {
    pub(super) fn into_responding(mut self) -> InFlight {
        self.usage.update(|entry| {
            entry.waiting -= 1;
            entry.responding += 1;
        });
        self.is_responding = true;
        self
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.usage.update(|entry| {
            if self.is_responding {
                entry.responding -= 1;
            } else {
                entry.waiting -= 1;
            }
            if entry.is_idle() {
                entry.since = Instant::now();
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    fn full_pool(limit: usize) -> (Arc<Pool>, Vec<Slot>) {
        let pool = Pool::new(limit, Box::leak(Box::new(Counts::new("test"))));
        let slots = (0..limit).map(|_| pool.admit().expect("room")).collect();
        (pool, slots)
    }

    /// The indexes of the slots evicted since the last call.
    fn evicted(slots: &[Slot]) -> Vec<usize> {
        (0..slots.len())
            .filter(|index| slots[*index].evicted().now_or_never().is_some())
            .collect()
    }

    #[test]
    fn half_of_the_descriptors_are_reserved() {
        assert_eq!(connection_limit(Some(1024)), 256);
        assert_eq!(connection_limit(Some(65536)), MAX_CONNECTIONS);
        assert_eq!(connection_limit(None), MAX_CONNECTIONS);
        assert_eq!(connection_limit(Some(0)), MIN_CONNECTIONS);
    }

    #[test]
    fn idle_connections_give_way_before_members_streams_and_requests() {
        let (pool, slots) = full_pool(5);
        slots[0].usage.mark_as_member();
        let _stream = slots[1].usage.begin_request().into_responding();
        let _request = slots[2].usage.begin_request();
        let newcomers: Vec<_> = (0..2).map(|_| pool.admit().expect("room")).collect();
        assert_eq!(evicted(&slots), [3, 4]);
        assert!(evicted(&newcomers).is_empty());
        assert_eq!(pool.counts.dropped(DropReason::Evicted), 2);
        drop((slots, newcomers));
        assert_eq!(pool.counts.open(), 0);
    }

    #[test]
    fn busy_connections_cannot_lock_out_new_ones() {
        let (pool, slots) = full_pool(3);
        let _old_stream = slots[0].usage.begin_request().into_responding();
        let _new_stream = slots[1].usage.begin_request().into_responding();
        let _stalled = slots[2].usage.begin_request();
        let member = pool.admit().expect("room");
        member.usage.mark_as_member();
        assert_eq!(evicted(&slots), [2]);
        let _probe = pool.admit().expect("room");
        assert_eq!(evicted(&slots), [1]);
    }

    #[test]
    fn accepting_waits_until_evicted_connections_are_closed() {
        let (pool, slots) = full_pool(MAX_CLOSING);
        let _newcomers: Vec<_> = slots.iter().map(|_| pool.admit().expect("room")).collect();
        let mut waiting = Box::pin(pool.wait_for_evicted());
        assert!(waiting.as_mut().now_or_never().is_none());
        drop(slots);
        assert!(waiting.now_or_never().is_some());
    }

    #[test]
    fn members_are_never_evicted() {
        let (pool, slots) = full_pool(1);
        slots[0].usage.mark_as_member();
        assert!(pool.admit().is_none());
        pool.evict_idle();
        assert!(evicted(&slots).is_empty());
    }
}
