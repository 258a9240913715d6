//! Supervises the daemon's lasting tasks.
//!
//! If an essential task ends, the daemon exits and its service manager restarts it. Any other task is
//! restarted after a panic, and shown as a problem, so that its fault never costs the lease.

mod monitor;

use std::convert::Infallible;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, LazyLock, Weak};
use std::time::Duration;

use cluster_core::base::check::CheckResult;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinError;
use tokio::time::{Instant, sleep};

use super::timers;
pub use monitor::start_monitor;

const FIRST_BACKOFF: Duration = Duration::from_millis(100);
const LONGEST_BACKOFF: Duration = Duration::from_secs(30);
/// A failure is shown for this long, so that monitoring sees it.
const SHOWN_FOR: Duration = Duration::from_secs(120);

static TASKS: Mutex<Vec<Weak<Mutex<Task>>>> = Mutex::new(Vec::new());
static FATAL: LazyLock<watch::Sender<Option<String>>> = LazyLock::new(watch::Sender::default);

tokio::task_local! {
    static CURRENT: Arc<Mutex<Task>>;
}

thread_local! {
    static THREAD: i32 = nix::unistd::gettid().as_raw();
}

#[derive(Default)]
struct Task {
    name: &'static str,
    is_essential: bool,
    /// The kernel's id of the thread that polls it.
    thread: i32,
    is_polled: bool,
    /// That thread's CPU time when the monitor first saw the current poll.
    cpu_before: Option<Duration>,
    /// For how long the monitor has found it running almost without a pause.
    busy_for: Duration,
    /// The time that is left for its next iteration.
    progress_due: Option<Duration>,
    /// It is waiting for its restart, or spinning.
    is_down: bool,
    failure: Option<(Instant, String)>,
    is_doomed: bool,
}

impl Task {
    fn fail(&mut self, error: String) {
        if self.recent_failure() != Some(&error) {
            tracing::error!(task = self.name, error, "a task has failed");
        }
        self.failure = Some((Instant::now(), error));
    }

    fn recent_failure(&self) -> Option<&String> {
        let (at, error) = self.failure.as_ref()?;
        (at.elapsed() < SHOWN_FOR).then_some(error)
    }
}

fn register(name: &'static str, is_essential: bool) -> Arc<Mutex<Task>> {
    let task = Arc::new(Mutex::new(Task {
        name,
        is_essential,
        ..Task::default()
    }));
    let mut tasks = TASKS.lock();
    tasks.retain(|task| task.strong_count() > 0);
    tasks.push(Arc::downgrade(&task));
    task
}

fn all() -> Vec<Arc<Mutex<Task>>> {
    TASKS.lock().iter().filter_map(Weak::upgrade).collect()
}

/// Runs `work`, and turns a panic into its message.
pub fn catch_panic<T>(work: impl Future<Output = T>) -> impl Future<Output = Result<T, String>> {
    AssertUnwindSafe(Box::pin(work))
        .catch_unwind()
        .map(|result| {
            result.map_err(|panic| {
                let text = panic.downcast_ref::<String>().map(String::as_str);
                format!(
                    "panicked: {}",
                    text.or(panic.downcast_ref::<&str>().copied())
                        .unwrap_or("no message")
                )
            })
        })
}

/// Runs `work` on a blocking thread. Its panic is that of the calling task.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work)
        .await
        .map_err(JoinError::try_into_panic)
    {
        Ok(done) => done,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        Err(Err(_runtime_is_stopping)) => std::future::pending().await,
    }
}

async fn run(task: &Arc<Mutex<Task>>, mut work: BoxFuture<'static, ()>) -> Result<(), String> {
    let set_polled = |is_polled| {
        let mut task = task.lock();
        (task.is_polled, task.is_down, task.cpu_before) = (is_polled, false, None);
        task.thread = THREAD.with(|id| *id);
        is_polled && std::mem::take(&mut task.is_doomed)
    };
    let watched = std::future::poll_fn(|context| {
        assert!(!set_polled(true), "a test has injected a fault");
        let polled = work.poll_unpin(context);
        set_polled(false);
        polled
    });
    let result = CURRENT.scope(Arc::clone(task), catch_panic(watched)).await;
    set_polled(false);
    result
}

/// A task without which this member cannot hold the lease or take part in a failover.
pub fn essential(
    name: &'static str,
    work: impl Future<Output = ()> + Send + 'static,
) -> BoxFuture<'static, ()> {
    let (task, work) = (register(name, true), work.boxed());
    Box::pin(async move {
        let how = run(&task, work)
            .await
            .err()
            .unwrap_or_else(|| "has ended".to_owned());
        report_fatal(name, &how);
    })
}

/// Makes the daemon exit, because an essential task has failed.
pub fn report_fatal(name: &str, how: &str) {
    FATAL.send_modify(|first| {
        first.get_or_insert(format!("the task \"{name}\" {how}"));
    });
}

/// A task that `start` begins, and begins again after each panic, with a copy of `input`. It may finish.
pub fn auxiliary<T, F>(
    name: &'static str,
    input: T,
    start: impl Fn(T) -> F + Send + 'static,
) -> BoxFuture<'static, ()>
where
    T: Clone + Send + 'static,
    F: Future<Output = ()> + Send + 'static,
{
    restart(
        register(name, false),
        Box::new(move || start(input.clone()).boxed()),
    )
    .boxed()
}

async fn restart(
    task: Arc<Mutex<Task>>,
    mut start: Box<dyn FnMut() -> BoxFuture<'static, ()> + Send>,
) {
    let mut backoff = FIRST_BACKOFF;
    while let Err(error) = run(&task, start()).await {
        {
            let mut task = task.lock();
            backoff = task
                .recent_failure()
                .map_or(FIRST_BACKOFF, |_| LONGEST_BACKOFF.min(backoff * 2));
            task.is_down = true;
            task.fail(error);
        }
        sleep(backoff).await;
    }
}

/// Makes the daemon exit unless the current task calls this again within `limit`.
pub fn expect_progress(limit: Duration) {
    let _ = CURRENT.try_with(|task| task.lock().progress_due = Some(limit));
}

/// Resolves with the cause when an essential task has ended.
pub async fn fatal() -> String {
    let mut fatal = FATAL.subscribe();
    let cause = fatal.wait_for(Option::is_some).await;
    cause
        .ok()
        .and_then(|cause| cause.clone())
        .unwrap_or_default()
}

/// Whether the named task is not doing its work now.
pub fn is_down(name: &str) -> bool {
    all()
        .iter()
        .map(|task| task.lock())
        .any(|task| task.name == name && task.is_down)
}

/// The failed check, if a task has failed recently.
pub fn check() -> Option<CheckResult> {
    let describe = |task: MutexGuard<Task>| {
        task.recent_failure()
            .map(|error| format!("the task \"{}\" {error}", task.name))
    };
    let failures: Vec<String> = all()
        .iter()
        .map(|task| task.lock())
        .filter_map(describe)
        .collect();
    let remedy = "report this bug with the member's log; if the problem stays, run `systemctl restart clusterd`, which interrupts no session";
    (!failures.is_empty()).then(|| CheckResult::of(&failures, remedy))
}

/// Starts a runtime on its own thread. It stops when the returned sender is dropped.
///
/// # Errors
/// The thread or the runtime cannot be created.
pub fn spawn_runtime(name: &str) -> std::io::Result<(Handle, oneshot::Sender<Infallible>)> {
    let (runtime, origin) = timers::runtime()?;
    let handle = runtime.handle().clone();
    let (keep_alive, stopped) = oneshot::channel();
    std::thread::Builder::new()
        .name(name.to_owned())
        .spawn(move || {
            timers::set_origin(origin);
            // Nothing is ever sent, so this returns an error when the sender is dropped.
            let _ = runtime.block_on(stopped);
            // A stalled disk must not delay the exit.
            runtime.shutdown_background();
        })?;
    Ok((handle, keep_alive))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_auxiliary_task_is_restarted_and_shown() -> anyhow::Result<()> {
        let starts = watch::Sender::new(0);
        tokio::spawn(auxiliary("flaky", starts.clone(), |starts| async move {
            starts.send_modify(|count| *count += 1);
            assert!(*starts.borrow() > 2, "bad input");
            std::future::pending().await
        }));
        starts.subscribe().wait_for(|count| *count == 2).await?;
        assert!(is_down("flaky"));
        starts.subscribe().wait_for(|count| *count == 3).await?;
        assert!(!is_down("flaky"));
        assert!(format!("{:?}", check()).contains("panicked: bad input"));
        Ok(())
    }

    #[tokio::test]
    async fn an_essential_task_that_returns_is_fatal() {
        essential("loop", async {}).await;
        assert_eq!(fatal().await, "the task \"loop\" has ended");
    }
}
