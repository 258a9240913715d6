//! Holds and renews this member's primary lease on a dedicated OS thread.
//!
//! The thread owns the deadline and a connection to the guard. It reads the clock *before* it hands
//! a renewal to the async runtime; on confirmation it extends the deadline and arms the guard. It
//! never waits for the network, the disk or a lock held across I/O. A retry is a new request with
//! its own id and send time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, SyncSender, channel, sync_channel};
use std::time::Duration;

use cluster_core::base::lease::{BootTime, Holder, LeaseTimes};
use cluster_core::{Epoch, Incarnation, SyncQuorumId};
use tokio::sync::{mpsc, watch};

use super::deadline::{Armed, DeadlineGuard};
use super::host_clock::{clock_shift_ms, now, process_started};

/// Maximum number of outstanding renewals; older ones are dropped.
const IN_FLIGHT: usize = 32;
/// Capacity of the queue to the runtime. A full queue means that the runtime has stalled; dropping
/// an entry only loses one renewal.
const RENEWAL_QUEUE: usize = 8;

/// Renewal stops unless the member loop repeats its request within this many lease durations. A
/// primary that is no longer monitored must not keep its lease.
const REQUEST_LIFETIME_LEASES: u32 = 3;

/// SCHED_FIFO priority of the thread, where permitted; below the guard's own.
const PRIORITY: i32 = 10;

/// One renewal to be sent by the runtime.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RenewOrder {
    /// Unique id of this attempt.
    pub attempt: u64,
    /// The epoch to renew.
    pub epoch: Epoch,
    /// Incarnation of this member's data directory.
    pub incarnation: Incarnation,
}

/// Result of one renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RenewOutcome {
    /// A leader confirmed by a quorum renewed the lease.
    Confirmed {
        /// Lease duration granted by the leader.
        lease: Duration,
        /// The epoch's latest live sync quorum known to the leader.
        newest_quorum: SyncQuorumId,
    },
    /// A ready, confirmed leader answered that this member does not hold the epoch.
    Refused,
    /// No leader, no quorum or no answer; the outcome is unknown.
    Failed,
}

enum Message {
    SetWanted(Option<(Epoch, Incarnation)>),
    RenewNow,
    Suspend(Option<(Epoch, BootTime)>),
    Answer { attempt: u64, outcome: RenewOutcome },
    Times(LeaseTimes),
    Stop,
}

/// Handle to the lease thread. Cheap to clone.
#[derive(Clone)]
pub struct LeaseKeeper {
    messages: Sender<Message>,
    shared: Arc<Shared>,
}

/// Dropping this resumes the renewals that [`LeaseKeeper::suspend_renewals`] stopped.
pub struct Suspension(Sender<Message>);

impl Drop for Suspension {
    fn drop(&mut self) {
        let _ = self.0.send(Message::Suspend(None));
    }
}

struct Shared {
    holder: watch::Sender<Holder>,
    /// The epoch and incarnation last requested for renewal.
    wanted: parking_lot::Mutex<Option<(Epoch, Incarnation)>>,
    /// Number of calls to `request_renewal`; the member loop's heartbeat.
    request_count: std::sync::atomic::AtomicU64,
    priority_refused: std::sync::OnceLock<String>,
    first_renewal: std::sync::OnceLock<Duration>,
    /// The latest sync quorum named by a confirmed renewal, with its epoch.
    newest_quorum: watch::Sender<(Epoch, SyncQuorumId)>,
}

impl LeaseView for LeaseKeeper {
    fn holder(&self) -> Holder {
        *self.shared.holder.borrow()
    }

    fn now(&self) -> BootTime {
        now()
    }

    fn first_renewal(&self) -> Option<Duration> {
        self.shared.first_renewal.get().copied()
    }
}

impl LeaseKeeper {
    /// Starts the thread. If the guard is still armed, the thread adopts its epoch and deadline.
    ///
    /// # Errors
    /// The thread could not be started.
    pub fn start(
        guard: Box<dyn DeadlineGuard>,
        times: LeaseTimes,
    ) -> std::io::Result<(LeaseKeeper, mpsc::Receiver<RenewOrder>)> {
        let (messages, inbox) = channel();
        let (orders, order_inbox) = mpsc::channel(RENEWAL_QUEUE);
        let shared = Arc::new(Shared {
            holder: watch::Sender::new(Holder::default()),
            wanted: parking_lot::Mutex::default(),
            request_count: std::sync::atomic::AtomicU64::default(),
            priority_refused: std::sync::OnceLock::new(),
            first_renewal: std::sync::OnceLock::new(),
            newest_quorum: watch::Sender::new((Epoch::NONE, SyncQuorumId::default())),
        });
        let (ready, is_ready) = sync_channel(1);
        let keeper = LeaseKeeper {
            messages,
            shared: shared.clone(),
        };
        std::thread::Builder::new()
            .name("lease".to_owned())
            .spawn(move || {
                let mut thread = LeaseThread::new(guard, times, orders, shared);
                thread.run(&inbox, &ready);
            })?;
        // Wait until a deadline from before a daemon restart has been adopted, so that no caller
        // misses it.
        let _ = is_ready.recv_timeout(Duration::from_secs(5));
        Ok((keeper, order_inbox))
    }

    /// Starts renewing the given epoch immediately, or stops renewing on `None`. Call this on every
    /// iteration of the member loop: repeating a request is cheap, and one that is not repeated
    /// expires.
    pub fn request_renewal(&self, wanted: Option<(Epoch, Incarnation)>) {
        self.shared.request_count.fetch_add(1, Ordering::Relaxed);
        let mut current = self.shared.wanted.lock();
        if *current != wanted {
            *current = wanted;
            let _ = self.messages.send(Message::SetWanted(wanted));
        }
    }

    /// Renews now instead of at the next interval, for callers that wait for the leader's answer.
    pub fn renew_soon(&self) {
        let _ = self.messages.send(Message::RenewNow);
    }

    /// Sends no renewals of `epoch` before `until`, as the fault of a drill. The lease expires and is
    /// enforced as usual.
    #[must_use]
    pub fn suspend_renewals(&self, epoch: Epoch, until: BootTime) -> Suspension {
        let _ = self.messages.send(Message::Suspend(Some((epoch, until))));
        Suspension(self.messages.clone())
    }

    /// Reports the result of a renewal.
    pub fn answer(&self, attempt: u64, outcome: RenewOutcome) {
        let _ = self.messages.send(Message::Answer { attempt, outcome });
    }

    /// Applies new lease timing.
    pub fn set_times(&self, times: LeaseTimes) {
        let _ = self.messages.send(Message::Times(times));
    }

    /// Subscribes to every extension and loss of the lease.
    pub fn watch(&self) -> watch::Receiver<Holder> {
        self.shared.holder.subscribe()
    }

    /// The latest sync quorum of `epoch` named by a confirmed renewal; `None` if there was no such
    /// renewal or the lease has expired.
    pub fn newest_quorum(&self, epoch: Epoch) -> Option<SyncQuorumId> {
        let (rule_epoch, rule) = *self.shared.newest_quorum.borrow();
        let holder = *self.shared.holder.borrow();
        let is_held = holder.epoch == epoch && now() < holder.valid_until;
        (is_held && rule_epoch == epoch).then_some(rule)
    }

    /// Subscribes to the latest sync quorum named by a confirmed renewal.
    pub fn watch_quorum(&self) -> watch::Receiver<(Epoch, SyncQuorumId)> {
        self.shared.newest_quorum.subscribe()
    }

    /// Why the thread runs without real-time priority, if it does.
    pub fn priority_refused(&self) -> Option<&str> {
        self.shared.priority_refused.get().map(String::as_str)
    }

    /// Stops the thread; the guard keeps enforcing the last deadline.
    pub fn stop(&self) {
        let _ = self.messages.send(Message::Stop);
    }
}

/// An outstanding renewal.
struct Pending {
    epoch: Epoch,
    sent: BootTime,
    /// `REALTIME − BOOTTIME` at send time, in milliseconds; used to detect a paused host.
    shift_ms: i128,
}

struct LeaseThread {
    guard: Box<dyn DeadlineGuard>,
    times: LeaseTimes,
    orders: mpsc::Sender<RenewOrder>,
    shared: Arc<Shared>,
    holder: Holder,
    wanted: Option<(Epoch, Incarnation)>,
    /// The epoch that is not renewed, and until when.
    suspended: Option<(Epoch, BootTime)>,
    pending: BTreeMap<u64, Pending>,
    next_attempt: u64,
    next_renewal: BootTime,
    /// The lease expiry for which a shutdown has already been requested.
    stopped_for: Option<BootTime>,
    /// The request count at the last check, and how long it has been unchanged.
    requests_seen: u64,
    unrequested_for: Duration,
    /// Time of the last check.
    counted_at: BootTime,
}

impl LeaseThread {
    fn new(
        guard: Box<dyn DeadlineGuard>,
        times: LeaseTimes,
        orders: mpsc::Sender<RenewOrder>,
        shared: Arc<Shared>,
    ) -> Self {
        LeaseThread {
            guard,
            times,
            orders,
            shared,
            holder: Holder::default(),
            wanted: None,
            suspended: None,
            pending: BTreeMap::new(),
            next_attempt: 1,
            next_renewal: BootTime::default(),
            stopped_for: None,
            requests_seen: 0,
            unrequested_for: Duration::ZERO,
            counted_at: now(),
        }
    }

    fn run(&mut self, inbox: &Receiver<Message>, ready: &SyncSender<()>) {
        if let Err(error) = clusterd_guard::sys::set_real_time_priority(PRIORITY) {
            let _ = self.shared.priority_refused.set(error.to_string());
        }
        if let Some(Armed {
            epoch, valid_until, ..
        }) = self.guard.armed()
        {
            self.holder = Holder {
                epoch,
                valid_until,
                renewed_at: BootTime::default(),
                has_lapsed: false,
            };
            self.publish();
        }
        let _ = ready.send(());
        loop {
            self.renew_when_due();
            self.stop_when_due();
            match inbox.recv_timeout(self.next_wakeup()) {
                Ok(Message::Stop) | Err(RecvTimeoutError::Disconnected) => return,
                Ok(message) => self.handle_message(message),
                Err(RecvTimeoutError::Timeout) => {}
            }
        }
    }

    /// Time until the next renewal or the soft stop, whichever is first. Timers do not run during
    /// suspend, so the clock is read again at each wake-up.
    fn next_wakeup(&self) -> Duration {
        let now = now();
        let mut until = Duration::from_millis(500);
        if self.wanted.is_some() {
            until = until.min(self.next_renewal.since(now));
        }
        let soft = self.holder.valid_until.before(self.times.stop_soft);
        if soft > now {
            until = until.min(soft.since(now));
        }
        until.max(Duration::from_micros(200))
    }

    fn handle_message(&mut self, message: Message) {
        match message {
            Message::SetWanted(wanted) => {
                if wanted != self.wanted {
                    self.wanted = wanted;
                    self.next_renewal = now();
                }
            }
            Message::RenewNow => self.next_renewal = now(),
            Message::Suspend(suspended) => self.suspended = suspended,
            Message::Times(times) => self.times = times,
            Message::Answer { attempt, outcome } => self.handle_answer(attempt, outcome),
            Message::Stop => {}
        }
    }

    fn renew_when_due(&mut self) {
        let Some((epoch, incarnation)) = self.wanted else {
            return;
        };
        if now() < self.next_renewal {
            return;
        }
        let is_suspended = (self.suspended).is_some_and(|(of, until)| of == epoch && now() < until);
        if self.request_has_expired() || is_suspended {
            self.next_renewal = now().after(self.times.renew);
            return;
        }
        let attempt = self.next_attempt;
        self.next_attempt += 1;
        // The lease counts from the send time, so read the clock before queueing the renewal.
        let shift_ms = clock_shift_ms();
        let sent = now();
        self.next_renewal = sent.after(self.times.renew);
        let order = RenewOrder {
            attempt,
            epoch,
            incarnation,
        };
        if self.orders.try_send(order).is_ok() {
            self.pending.insert(
                attempt,
                Pending {
                    epoch,
                    sent,
                    shift_ms,
                },
            );
            while self.pending.len() > IN_FLIGHT {
                self.pending.pop_first();
            }
        }
    }

    /// Whether the member loop has stalled and stopped requesting renewals. At most one renewal
    /// interval is counted between two checks, because a frozen host stops both threads.
    fn request_has_expired(&mut self) -> bool {
        let requests = self.shared.request_count.load(Ordering::Relaxed);
        if requests != self.requests_seen {
            self.requests_seen = requests;
            self.unrequested_for = Duration::ZERO;
        }
        let at = now();
        let passed = at.since(self.counted_at).min(self.times.renew);
        self.counted_at = at;
        let before = self.unrequested_for;
        self.unrequested_for += passed;
        let lifetime = self.times.lease * REQUEST_LIFETIME_LEASES;
        let has_expired = self.unrequested_for > lifetime;
        if has_expired && before <= lifetime {
            tracing::error!("the member loop has stalled; the lease is no longer renewed");
        }
        has_expired
    }

    fn handle_answer(&mut self, attempt: u64, outcome: RenewOutcome) {
        let Some(pending) = self.pending.remove(&attempt) else {
            return;
        };
        match outcome {
            RenewOutcome::Confirmed {
                lease,
                newest_quorum,
            } => {
                let clock_jump_ms = (clock_shift_ms() - pending.shift_ms).unsigned_abs();
                if clock_jump_ms > lease.as_millis() / 4 {
                    // A host pause that the boot clock missed must not keep or start a primary.
                    self.drop_lease("the host was paused");
                    return;
                }
                self.confirmed(pending.epoch, pending.sent, lease);
                self.learn_quorum(pending.epoch, newest_quorum);
            }
            RenewOutcome::Refused => {
                if pending.epoch >= self.holder.epoch {
                    self.drop_lease("the leader refused the renewal");
                }
            }
            RenewOutcome::Failed => {
                // Retry sooner than usual, since a new leader may have been elected, but at a
                // bounded rate.
                let soon = now().after(self.times.renew / 5);
                self.next_renewal = self.next_renewal.min(soon);
            }
        }
    }

    fn confirmed(&mut self, epoch: Epoch, sent: BootTime, lease: Duration) {
        if self.wanted.is_none_or(|(wanted, _)| wanted != epoch) {
            return;
        }
        self.holder.confirmed(epoch, sent, lease);
        let until = self.holder.valid_until;
        if let Err(error) = self.guard.arm(epoch, until, &self.times) {
            tracing::warn!(%epoch, %error, "could not arm the guard with the lease deadline");
        }
        self.shared
            .first_renewal
            .get_or_init(|| now().since(process_started()));
        self.publish();
    }

    /// Answers may arrive out of order; sync quorum ids only increase within an epoch.
    fn learn_quorum(&self, epoch: Epoch, rule: SyncQuorumId) {
        self.shared.newest_quorum.send_if_modified(|current| {
            let is_newer = (epoch, rule) > *current;
            if is_newer {
                *current = (epoch, rule);
            }
            is_newer
        });
    }

    fn drop_lease(&mut self, reason: &str) {
        if self.holder.valid_until == BootTime::default() {
            return;
        }
        tracing::warn!(epoch = %self.holder.epoch, reason, "dropped the primary lease");
        self.holder.drop_lease();
        self.publish();
    }

    /// Requests a shutdown at `valid_until − stop_soft`, when the health endpoints already answer
    /// 503, unless the guard suspends PostgreSQL then. It kills at `valid_until − stop_hard` otherwise.
    fn stop_when_due(&mut self) {
        let until = self.holder.valid_until;
        if until == BootTime::default() || self.stopped_for == Some(until) {
            return;
        }
        if now() < until.before(self.times.stop_soft) {
            return;
        }
        self.stopped_for = Some(until);
        // A process set that was never armed for this epoch is a standby and must keep running.
        if self
            .guard
            .armed()
            .is_some_and(|it| it.epoch == self.holder.epoch && !it.suspends)
        {
            tracing::warn!(epoch = %self.holder.epoch, "the lease is about to expire; stopping PostgreSQL");
            self.holder.has_lapsed = true;
            if let Err(error) = self.guard.stop_now() {
                tracing::warn!(
                    %error,
                    "could not request a PostgreSQL shutdown; the guard will kill it"
                );
            }
        }
        self.publish();
    }

    fn publish(&self) {
        self.shared.holder.send_replace(self.holder);
    }
}

/// Read access to the lease. The lease thread updates it directly, so it is current even when the
/// control loops stall.
pub trait LeaseView: Send + Sync {
    /// The lease currently held.
    fn holder(&self) -> Holder;
    /// The current time on this host's boot clock.
    fn now(&self) -> BootTime;
    /// Time from process start to the first confirmed renewal.
    fn first_renewal(&self) -> Option<Duration>;
}

#[cfg(test)]
mod tests {

    use parking_lot::Mutex;

    use super::*;
    use crate::fencing::deadline::DeadlineError;

    #[derive(Default)]
    struct GuardCalls {
        armed: Vec<(Epoch, BootTime, BootTime)>,
        stops: u32,
    }

    struct Recorder(Arc<Mutex<GuardCalls>>);

    impl DeadlineGuard for Recorder {
        fn arm(
            &mut self,
            epoch: Epoch,
            until: BootTime,
            times: &LeaseTimes,
        ) -> Result<(), DeadlineError> {
            self.0
                .lock()
                .armed
                .push((epoch, until, until.before(times.stop_hard)));
            Ok(())
        }

        fn stop_now(&mut self) -> Result<(), DeadlineError> {
            self.0.lock().stops += 1;
            Ok(())
        }

        fn armed(&mut self) -> Option<Armed> {
            self.0
                .lock()
                .armed
                .last()
                .map(|&(epoch, valid_until, _)| Armed {
                    epoch,
                    valid_until,
                    suspends: false,
                })
        }
    }

    fn confirmed(lease: Duration) -> RenewOutcome {
        RenewOutcome::Confirmed {
            lease,
            newest_quorum: SyncQuorumId(4),
        }
    }

    fn quick() -> LeaseTimes {
        LeaseTimes {
            lease: Duration::from_millis(300),
            renew: Duration::from_millis(20),
            stop_soft: Duration::from_millis(200),
            stop_hard: Duration::from_millis(100),
            ..cluster_core::base::lease::Preset::Fast.times()
        }
    }

    #[tokio::test]
    async fn confirmed_renewal_arms_guard_from_request_time() {
        let calls = Arc::new(Mutex::new(GuardCalls::default()));
        let (keeper, mut orders) =
            LeaseKeeper::start(Box::new(Recorder(calls.clone())), quick()).expect("thread");
        let before = now();
        keeper.request_renewal(Some((Epoch(3), Incarnation(1))));
        let order = orders.recv().await.expect("an order");
        let posted = now();
        let lease = Duration::from_secs(10);
        keeper.answer(order.attempt, confirmed(lease));
        let mut lease_moves = keeper.watch();
        lease_moves
            .wait_for(|holder| holder.epoch == Epoch(3))
            .await
            .expect("the thread runs");
        let holder = keeper.holder();
        assert!(holder.valid_until >= before.after(lease));
        assert!(
            holder.valid_until <= posted.after(lease),
            "the lease must count from the request, not from the answer"
        );
        let armed = calls.lock().armed.clone();
        assert_eq!(armed[0].0, Epoch(3));
        assert_eq!(armed[0].2, armed[0].1.before(Duration::from_millis(100)));
        keeper.stop();
    }

    #[tokio::test]
    async fn renewal_request_expires_unless_repeated() {
        let calls = Arc::new(Mutex::new(GuardCalls::default()));
        let (keeper, mut orders) =
            LeaseKeeper::start(Box::new(Recorder(calls)), quick()).expect("thread");
        let request = Some((Epoch(1), Incarnation(1)));
        keeper.request_renewal(request);
        let silence = quick().renew * 10;
        let limit = now().after(Duration::from_secs(10));
        let mut count = 0;
        while tokio::time::timeout(silence, orders.recv()).await.is_ok() {
            count += 1;
            assert!(now() < limit, "renewals never stopped");
        }
        assert!(count > 0);
        keeper.request_renewal(request);
        let again = tokio::time::timeout(Duration::from_secs(5), orders.recv()).await;
        assert!(again.is_ok(), "a repeated request must resume renewals");
        keeper.stop();
    }

    #[tokio::test]
    async fn suspension_applies_to_one_epoch_and_ends_by_itself() {
        let calls = Arc::new(Mutex::new(GuardCalls::default()));
        let (keeper, mut orders) =
            LeaseKeeper::start(Box::new(Recorder(calls)), quick()).expect("thread");
        let until = now().after(Duration::from_millis(200));
        let suspension = keeper.suspend_renewals(Epoch(1), until);
        keeper.request_renewal(Some((Epoch(1), Incarnation(1))));
        orders.recv().await.expect("an order");
        assert!(now() >= until, "renewed during the suspension");
        drop(suspension);
        let _suspension = keeper.suspend_renewals(Epoch(1), until.after(Duration::from_secs(3600)));
        keeper.request_renewal(Some((Epoch(2), Incarnation(1))));
        while orders.recv().await.expect("an order").epoch != Epoch(2) {}
        keeper.stop();
    }

    #[tokio::test]
    async fn soft_stop_is_requested_once_when_renewals_fail() {
        let calls = Arc::new(Mutex::new(GuardCalls::default()));
        let (keeper, mut orders) =
            LeaseKeeper::start(Box::new(Recorder(calls.clone())), quick()).expect("thread");
        keeper.request_renewal(Some((Epoch(1), Incarnation(1))));
        let order = orders.recv().await.expect("an order");
        let lease = Duration::from_millis(300);
        keeper.answer(order.attempt, confirmed(lease));
        let limit = now().after(Duration::from_secs(5));
        while calls.lock().stops == 0 {
            if let Ok(Some(order)) =
                tokio::time::timeout(Duration::from_millis(50), orders.recv()).await
            {
                keeper.answer(order.attempt, RenewOutcome::Failed);
            }
            assert!(now() < limit, "no soft stop within five seconds");
        }
        assert!(!keeper.holder().may_serve(Epoch(1), now(), &quick()));
        keeper.stop();
    }

    #[tokio::test]
    async fn late_reply_for_old_epoch_is_ignored() {
        let calls = Arc::new(Mutex::new(GuardCalls::default()));
        let (keeper, mut orders) =
            LeaseKeeper::start(Box::new(Recorder(calls.clone())), quick()).expect("thread");
        keeper.request_renewal(Some((Epoch(1), Incarnation(1))));
        let old = orders.recv().await.expect("an order");
        keeper.request_renewal(Some((Epoch(2), Incarnation(1))));
        let new = loop {
            let order = orders.recv().await.expect("an order");
            if order.epoch == Epoch(2) {
                break order;
            }
        };
        let lease = Duration::from_secs(5);
        keeper.answer(old.attempt, confirmed(lease));
        keeper.answer(new.attempt, confirmed(lease));
        let mut lease_moves = keeper.watch();
        lease_moves
            .wait_for(|holder| holder.epoch == Epoch(2))
            .await
            .expect("the thread runs");
        assert!(
            calls
                .lock()
                .armed
                .iter()
                .all(|(epoch, ..)| *epoch == Epoch(2))
        );
        keeper.stop();
    }
}
