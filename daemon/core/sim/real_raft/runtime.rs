//! A deterministic async runtime for openraft: one thread, simulated time, and a task order that
//! depends only on the seed.

use std::cell::RefCell;
use std::fmt;
use std::ops::{Add, AddAssign, Sub, SubAssign};
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures::channel::oneshot;
use futures::executor::{LocalPool, LocalSpawner};
use futures::task::LocalSpawnExt;
use openraft::AsyncRuntime;
use openraft::async_runtime::AsyncOneshotSendExt;
use rand_of_openraft::SeedableRng;
use rand_of_openraft::rngs::StdRng;

use crate::world::network::Micros;
use crate::world::queue::Queue;
use crate::world::random::Random;

/// Thread-local state for openraft's static runtime functions.
struct RuntimeState {
    now: Micros,
    random: Random,
    spawner: LocalSpawner,
    timers: Queue<Waker>,
}

thread_local! {
    static HERE: RefCell<Option<RuntimeState>> = const { RefCell::new(None) };
}

fn with_runtime<T>(work: impl FnOnce(&mut RuntimeState) -> T) -> T {
    HERE.with_borrow_mut(|runtime| {
        work(runtime.as_mut().expect("an executor exists on this thread"))
    })
}

/// Runs the tasks of one world. A thread has at most one executor at a time.
pub struct Executor(LocalPool);

impl Executor {
    pub fn new(seed: u64, now: Micros) -> Executor {
        let pool = LocalPool::new();
        let runtime = RuntimeState {
            now,
            random: Random::new(seed),
            spawner: pool.spawner(),
            timers: Queue::new(),
        };
        HERE.set(Some(runtime));
        Executor(pool)
    }

    /// Runs all tasks and timers that are due by `end`.
    pub fn run_until(&mut self, end: Micros) {
        loop {
            self.0.run_until_stalled();
            let due = with_runtime(|runtime| {
                let due = runtime.timers.pop_until(end);
                runtime.now = runtime.now.max(due.as_ref().map_or(end, |(at, _)| *at));
                due
            });
            match due {
                Some((_, waker)) => waker.wake(),
                None => return,
            }
        }
    }

    /// Runs a future without advancing time. Returns `None` if it does not complete.
    pub fn run_now<T: 'static>(&mut self, future: impl Future<Output = T> + 'static) -> Option<T> {
        let (sender, mut receiver) = oneshot::channel();
        spawn(async move { drop(sender.send(future.await)) });
        self.0.run_until_stalled();
        receiver.try_recv().ok().flatten()
    }
}

/// Spawns a background task.
pub fn spawn(task: impl Future<Output = ()> + 'static) {
    let spawner = with_runtime(|runtime| runtime.spawner.clone());
    // Spawning fails only if the executor was dropped.
    let _ = spawner.spawn_local(task);
}

/// openraft's runtime.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Lockstep;

impl AsyncRuntime for Lockstep {
    type JoinError = oneshot::Canceled;
    type JoinHandle<T: Send + 'static> = oneshot::Receiver<T>;
    type Sleep = Sleep;
    type Instant = Instant;
    type TimeoutError = Elapsed;
    type Timeout<R, T: Future<Output = R> + Send> = Timeout<T>;
    type ThreadLocalRng = StdRng;
    type OneshotSender<T: Send> = OneshotSender<T>;
    type OneshotReceiverError = oneshot::Canceled;
    type OneshotReceiver<T: Send> = oneshot::Receiver<T>;

    fn spawn<T>(future: T) -> oneshot::Receiver<T::Output>
    where
        T: Future + Send + 'static,
        T::Output: Send + 'static,
    {
        let (sender, receiver) = oneshot::channel();
        spawn(async move { drop(sender.send(future.await)) });
        receiver
    }

    fn sleep(duration: Duration) -> Sleep {
        Self::sleep_until(<Instant as openraft::Instant>::now() + duration)
    }

    fn sleep_until(deadline: Instant) -> Sleep {
        let until = deadline.0.as_micros() as Micros;
        Sleep { until, waker: None }
    }

    fn timeout<R, F: Future<Output = R> + Send>(duration: Duration, future: F) -> Timeout<F> {
        let (future, sleep) = (Box::pin(future), Self::sleep(duration));
        Timeout { future, sleep }
    }

    fn timeout_at<R, F: Future<Output = R> + Send>(deadline: Instant, future: F) -> Timeout<F> {
        let (future, sleep) = (Box::pin(future), Self::sleep_until(deadline));
        Timeout { future, sleep }
    }

    fn is_panic(_: &oneshot::Canceled) -> bool {
        false
    }

    fn thread_rng() -> StdRng {
        StdRng::seed_from_u64(with_runtime(|runtime| runtime.random.next()))
    }

    fn oneshot<T: Send>() -> (OneshotSender<T>, oneshot::Receiver<T>) {
        let (sender, receiver) = oneshot::channel();
        (OneshotSender(sender), receiver)
    }
}

/// Completes at a simulated time.
pub struct Sleep {
    until: Micros,
    waker: Option<Waker>,
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let until = self.until;
        if with_runtime(|runtime| runtime.now >= until) {
            return Poll::Ready(());
        }
        let waker = context.waker();
        if !self
            .waker
            .as_ref()
            .is_some_and(|registered| registered.will_wake(waker))
        {
            with_runtime(|runtime| runtime.timers.push(until, waker.clone()));
            self.waker = Some(waker.clone());
        }
        Poll::Pending
    }
}

/// A future with a deadline.
pub struct Timeout<F> {
    future: Pin<Box<F>>,
    sleep: Sleep,
}

impl<F: Future> Future for Timeout<F> {
    type Output = Result<F::Output, Elapsed>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        if let Poll::Ready(output) = self.future.as_mut().poll(context) {
            return Poll::Ready(Ok(output));
        }
        Pin::new(&mut self.sleep)
            .poll(context)
            .map(|()| Err(Elapsed))
    }
}

/// The error of an expired [`Timeout`].
#[derive(Debug)]
pub struct Elapsed;

impl fmt::Display for Elapsed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("deadline has elapsed")
    }
}

/// The sending half of a oneshot channel.
pub struct OneshotSender<T>(oneshot::Sender<T>);

impl<T: Send> AsyncOneshotSendExt<T> for OneshotSender<T> {
    fn send(self, value: T) -> Result<(), T> {
        self.0.send(value)
    }
}

impl<T> fmt::Debug for OneshotSender<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("OneshotSender")
    }
}

/// A point in simulated time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Instant(Duration);

impl openraft::Instant for Instant {
    fn now() -> Instant {
        Instant(Duration::from_micros(with_runtime(|runtime| runtime.now)))
    }
}

impl Add<Duration> for Instant {
    type Output = Instant;

    fn add(self, later: Duration) -> Instant {
        Instant(self.0 + later)
    }
}

impl AddAssign<Duration> for Instant {
    fn add_assign(&mut self, later: Duration) {
        self.0 += later;
    }
}

impl Sub<Duration> for Instant {
    type Output = Instant;

    fn sub(self, earlier: Duration) -> Instant {
        Instant(self.0.saturating_sub(earlier))
    }
}

impl SubAssign<Duration> for Instant {
    fn sub_assign(&mut self, earlier: Duration) {
        self.0 = self.0.saturating_sub(earlier);
    }
}

impl Sub for Instant {
    type Output = Duration;

    fn sub(self, other: Instant) -> Duration {
        self.0.saturating_sub(other.0)
    }
}
