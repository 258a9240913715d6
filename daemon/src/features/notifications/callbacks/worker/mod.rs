//! Runs the calls of one callback sequentially, each in its own process group, which is killed on
//! timeout.
//!
//! The queue holds one call. A newer call replaces a waiting one, whose state is out of date.

use std::os::unix::fs::MetadataExt as _;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::process::{Child, Command};
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::{Instant, timeout};

use super::{Call, CallbackContext, CallbackResult, CallbackStats, Kind};
use crate::config::integrations::CallbackCommand;

/// Maximum number of output bytes logged per run; the rest is read and discarded.
const OUTPUT_LIMIT: usize = 2048;
/// How long to keep reading output after the command exits. A background child may keep the pipe
/// open.
const OUTPUT_DRAIN_TIMEOUT: Duration = Duration::from_millis(200);
/// How long a running command may continue at shutdown.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(3);
/// Extra time that a caller waits beyond the time limit, in case a stalled disk prevents starting
/// or killing the command.
const MARGIN: Duration = Duration::from_secs(1);

/// How often the program of a failed callback is examined for a change.
const REPAIR_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// A call waiting to run.
#[derive(Debug)]
struct Queued {
    call: Call,
    /// Sends the result to a waiting caller; closed if the caller has stopped waiting.
    result_sender: Option<oneshot::Sender<bool>>,
}

/// The queue and statistics of one callback.
#[derive(Debug)]
pub(super) struct CallbackQueue {
    queued: Mutex<Option<Queued>>,
    wakeup: Notify,
    stats: Mutex<CallbackStats>,
    /// The error of the last completed run, until there is a sign of a repair.
    pub(super) failure: Mutex<Option<String>>,
    time_limit: Duration,
    has_ended: watch::Sender<bool>,
}

/// The worker thread of one callback.
#[derive(Clone)]
pub(super) struct Worker {
    pub(super) context: CallbackContext,
    pub(super) program: CallbackCommand,
    pub(super) queue: Arc<CallbackQueue>,
}

/// How a run ended.
enum RunOutcome {
    Succeeded,
    Failed(String),
    TimedOut,
    /// The caller stopped waiting, or the daemon is shutting down.
    Abandoned,
}

impl CallbackQueue {
    pub(super) fn new(kind: Kind, time_limit: Duration) -> CallbackQueue {
        CallbackQueue {
            queued: Mutex::default(),
            wakeup: Notify::new(),
            failure: Mutex::default(),
            stats: Mutex::new(CallbackStats {
                kind,
                succeeded: 0,
                failed: 0,
                timed_out: 0,
                replaced: 0,
                is_running: false,
                last: None,
            }),
            time_limit,
            has_ended: watch::Sender::new(false),
        }
    }

    pub(super) fn queue(&self, call: Call) {
        self.put(Queued {
            call,
            result_sender: None,
        });
    }

    /// Runs the call and returns whether it succeeded. Dropping the future kills the command.
    pub(super) async fn run(&self, call: Call) -> bool {
        let (awaited, end) = oneshot::channel();
        self.put(Queued {
            call,
            result_sender: Some(awaited),
        });
        match timeout(self.time_limit + MARGIN, end).await {
            // The channel is closed if a newer call has replaced this one.
            Ok(ended) => ended.unwrap_or(false),
            Err(_) => {
                tracing::warn!(
                    callback = call.kind.as_str(),
                    "callback could not be started or killed within its time limit; no \
                     longer waiting for it"
                );
                false
            }
        }
    }

    pub(super) fn stats(&self) -> CallbackStats {
        self.stats.lock().clone()
    }

    pub(super) async fn join(&self) {
        let mut ended = self.has_ended.subscribe();
        let has_ended = ended.wait_for(|has_ended| *has_ended);
        // A command on a stalled disk must not block the daemon's shutdown.
        let _ = timeout(SHUTDOWN_GRACE + MARGIN, has_ended).await;
    }

    fn put(&self, next: Queued) {
        let old = self.queued.lock().replace(next);
        if let Some(old) = old {
            self.stats.lock().replaced += 1;
            tracing::info!(
                callback = old.call.kind.as_str(),
                role = old.call.role.as_str(),
                "callback skipped: superseded by a newer event"
            );
        }
        self.wakeup.notify_one();
    }
}

impl Worker {
    /// Processes calls until shutdown.
    pub(super) async fn run(self, mut shutdown: watch::Receiver<bool>) {
        loop {
            tokio::select! {
                biased;
                _ = shutdown.wait_for(|stop| *stop) => break,
                () = self.queue.wakeup.notified() => {}
                () = self.forget_failure_after_repair() => {}
            }
            let next = self.queue.queued.lock().take();
            if let Some(next) = next {
                self.run_one(next, &mut shutdown).await;
            }
        }
        self.queue.has_ended.send_replace(true);
    }

    /// A callback is never repeated, because that may not be safe. A change to its program counts as
    /// the repair.
    async fn forget_failure_after_repair(&self) {
        let changed_at = || {
            let file = std::fs::metadata(self.program.command.first()?).ok()?;
            Some((file.ctime(), file.ctime_nsec()))
        };
        if self.queue.failure.lock().is_none() {
            return std::future::pending().await;
        }
        let before = changed_at();
        while changed_at() == before {
            tokio::time::sleep(REPAIR_POLL_INTERVAL).await;
        }
        *self.queue.failure.lock() = None;
    }

    async fn run_one(&self, mut next: Queued, shutdown: &mut watch::Receiver<bool>) {
        self.queue.stats.lock().is_running = true;
        let begin = Instant::now();
        let mut output = Vec::new();
        let outcome = {
            let cancelled = async {
                let no_longer_awaited = async {
                    match &mut next.result_sender {
                        Some(awaited) => awaited.closed().await,
                        None => std::future::pending().await,
                    }
                };
                let grace_expired = async {
                    let _ = shutdown.wait_for(|stop| *stop).await;
                    tokio::time::sleep(SHUTDOWN_GRACE).await;
                };
                tokio::select! { () = no_longer_awaited => {}, () = grace_expired => {} }
            };
            tokio::select! {
                biased;
                () = cancelled => RunOutcome::Abandoned,
                outcome = self.run_command(next.call, &mut output) => outcome,
            }
        };
        self.record(next.call, &outcome, begin.elapsed(), &output);
        if let Some(awaited) = next.result_sender {
            // The caller may have stopped waiting.
            let _ = awaited.send(matches!(outcome, RunOutcome::Succeeded));
        }
    }

    fn record(&self, call: Call, outcome: &RunOutcome, took: Duration, output: &[u8]) {
        let output = String::from_utf8_lossy(output);
        let (callback, role) = (call.kind.as_str(), call.role.as_str());
        let (output, limit) = (output.trim(), self.program.time_limit);
        let text = match outcome {
            RunOutcome::Succeeded => format!("{role}: callback succeeded in {took:.1?}"),
            RunOutcome::Failed(error) => {
                format!("{role}: callback failed after {took:.1?}: {error}")
            }
            RunOutcome::TimedOut => {
                format!("{role}: callback killed after its time limit of {limit:?}")
            }
            RunOutcome::Abandoned => format!(
                "{role}: callback killed because the operation was cancelled or clusterd is \
             stopping"
            ),
        };
        let succeeded = matches!(outcome, RunOutcome::Succeeded);
        if succeeded {
            tracing::info!(callback, output, "{text}");
        } else {
            tracing::warn!(callback, output, "{text}");
        }
        if !matches!(outcome, RunOutcome::Abandoned) {
            *self.queue.failure.lock() = (!succeeded).then(|| format!("{callback} {text}"));
        }
        let mut stats = self.queue.stats.lock();
        match outcome {
            RunOutcome::Succeeded => stats.succeeded += 1,
            RunOutcome::Failed(_) | RunOutcome::Abandoned => stats.failed += 1,
            RunOutcome::TimedOut => stats.timed_out += 1,
        }
        stats.is_running = false;
        stats.last = Some(CallbackResult {
            succeeded,
            text,
            at: (self.context.clock)(),
            duration: took,
        });
    }

    /// Runs the command. Dropping the future kills its process group.
    async fn run_command(&self, call: Call, output: &mut Vec<u8>) -> RunOutcome {
        let mut child = match self.command(call).spawn() {
            Ok(child) => child,
            Err(error) => {
                return RunOutcome::Failed(format!("could not start the command: {error}"));
            }
        };
        let group = ProcessGroup(child.id());
        let (out, err) = (child.stdout.take(), child.stderr.take());
        let buffer = Mutex::new(output);
        let reading =
            async { tokio::join!(capture_output(out, &buffer), capture_output(err, &buffer)) };
        tokio::pin!(reading);
        let mut has_read = false;
        let ended = async {
            loop {
                tokio::select! {
                    status = child.wait() => return status,
                    _ = &mut reading, if !has_read => has_read = true,
                }
            }
        };
        let Ok(status) = timeout(self.program.time_limit, ended).await else {
            group.kill(&mut child).await;
            return RunOutcome::TimedOut;
        };
        // Background processes that the command started are left running.
        group.detach();
        if !has_read {
            let _ = timeout(OUTPUT_DRAIN_TIMEOUT, &mut reading).await;
        }
        match status {
            Ok(status) if status.success() => RunOutcome::Succeeded,
            Ok(status) => RunOutcome::Failed(status.to_string()),
            Err(error) => RunOutcome::Failed(error.to_string()),
        }
    }

    fn command(&self, call: Call) -> Command {
        let (program, arguments) = match self.program.command.split_first() {
            Some((program, arguments)) => (program.as_str(), arguments),
            None => ("", &[][..]),
        };
        let (cluster, me) = (self.context.cluster.as_str(), self.context.me.to_string());
        let mut command = Command::new(program);
        // Start from an empty environment so that the daemon's secrets do not leak to the command.
        command
            .args(arguments)
            .args([call.kind.as_str(), call.role.as_str(), cluster])
            .env_clear()
            .env(
                "PATH",
                "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
            )
            .env("LC_ALL", "C.UTF-8")
            .env("CLUSTERD_CLUSTER", cluster)
            .env("CLUSTERD_MEMBER", me)
            .env("CLUSTERD_ACTION", call.kind.as_str())
            .env("CLUSTERD_ROLE", call.role.as_str())
            .env("CLUSTERD_EPOCH", call.epoch.0.to_string())
            .current_dir("/")
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .process_group(0)
            .kill_on_drop(true);
        if let Some(timeline) = call.timeline {
            command.env("CLUSTERD_TIMELINE", timeline.0.to_string());
        }
        command
    }
}

/// Kills a command's process group on drop. The id cannot be reused until the child has been
/// reaped.
struct ProcessGroup(Option<u32>);

impl ProcessGroup {
    fn signal(&self) {
        let pid = self.0.and_then(|id| i32::try_from(id).ok());
        if let Some(pid) = pid.and_then(Pid::from_raw) {
            // The group may already have exited.
            let _ = kill_process_group(pid, Signal::KILL);
        }
    }

    async fn kill(mut self, child: &mut Child) {
        self.signal();
        self.0 = None;
        let _ = timeout(MARGIN, child.wait()).await;
    }

    fn detach(mut self) {
        self.0 = None;
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        self.signal();
    }
}

/// Keeps the start of the output and drains the rest, so that the command never blocks on a full
/// pipe.
async fn capture_output(from: Option<impl AsyncRead + Unpin>, buffer: &Mutex<&mut Vec<u8>>) {
    let Some(mut from) = from else { return };
    let mut chunk = [0; 512];
    while let Ok(length @ 1..) = from.read(&mut chunk).await {
        let mut buffer = buffer.lock();
        let remaining = OUTPUT_LIMIT - buffer.len();
        buffer.extend_from_slice(&chunk[..length.min(remaining)]);
    }
}

#[cfg(test)]
mod tests;
