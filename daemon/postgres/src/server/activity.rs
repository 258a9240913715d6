//! Tells a server that works slowly from one that hangs, by watching its processes.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::processes;
use crate::supervisor::ServerProcess;
use crate::{Error, Postgres, Postmaster, durable_file, limits};

/// Sessions that only wait or reconnect use less than this share of a core.
const COMPUTING_SHARE: f64 = 0.05;

/// How often a slow step is checked for progress.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// For how long work without a limit of its own counts as advancing after it was seen to.
pub(crate) const PROGRESS_VALIDITY: Duration = Duration::from_secs(10);

/// The work that some processes had done at one time.
pub struct Activity {
    at: Instant,
    processes: BTreeMap<i32, Work>,
}

#[derive(Clone, Copy)]
struct Work {
    /// The scheduler state, as in `ps`.
    state: char,
    cpu_ticks: u64,
    /// How often it has waited, for example for the disk.
    waits: Option<u64>,
}

impl Activity {
    fn of(pids: impl IntoIterator<Item = i32>, waits: impl Fn(i32) -> Option<u64>) -> Activity {
        let work = |pid| {
            let stat = processes::stat(pid)?;
            let work = Work {
                state: stat.state,
                cpu_ticks: stat.utime + stat.stime,
                waits: waits(pid),
            };
            Some((pid, work))
        };
        Activity {
            at: Instant::now(),
            processes: pids.into_iter().filter_map(work).collect(),
        }
    }

    fn since<'a>(&'a self, earlier: &'a Activity) -> impl Iterator<Item = (Work, Work)> {
        let processes = self.processes.iter();
        processes.filter_map(|(pid, now)| Some((*earlier.processes.get(pid)?, *now)))
    }

    /// Whether a process runs or waits for the disk, and has moved on. One that polls is asleep.
    fn has_advanced(&self, earlier: &Activity) -> bool {
        self.since(earlier).any(|(before, now)| {
            matches!(now.state, 'R' | 'D')
                && (before.cpu_ticks, before.waits) != (now.cpu_ticks, now.waits)
        })
    }

    /// Whether the processes have kept computing. A suspended one may hold a lock forever, however
    /// busy the others are.
    pub fn has_computed(&self, earlier: &Activity) -> bool {
        let ticks = self.since(earlier);
        let ticks = ticks.map(|(before, now)| now.cpu_ticks.saturating_sub(before.cpu_ticks));
        let seconds = ticks.sum::<u64>() as f64 / procfs::ticks_per_second() as f64;
        seconds >= (self.at - earlier.at).as_secs_f64() * COMPUTING_SHARE
            && !self
                .processes
                .values()
                .any(|it| matches!(it.state, 'T' | 't'))
    }
}

/// Lets a promotion or a shutdown take any time, as long as recovery or the checkpoint makes progress.
pub(super) struct ProgressWatch<'a> {
    postgres: &'a Postgres,
    limit: Duration,
    /// A session whose work counts too.
    backend: Option<i32>,
    advanced_at: Instant,
    sample: Activity,
}

impl<'a> ProgressWatch<'a> {
    pub fn new(postgres: &'a Postgres, limit: Duration) -> Self {
        ProgressWatch {
            postgres,
            limit,
            backend: None,
            advanced_at: Instant::now(),
            sample: Activity::of([], processes::sleep_count),
        }
    }

    /// Fails after the limit without progress.
    pub fn check(&mut self, postmaster: Option<i32>, what: &'static str) -> Result<(), Error> {
        self.sample(postmaster);
        limits::check(self.advanced_at, self.limit, what)
    }

    fn sample(&mut self, postmaster: Option<i32>) {
        if let Some(pid) = postmaster.filter(|_| self.sample.at.elapsed() >= SAMPLE_INTERVAL) {
            let startup = processes::startup_sleep_count(pid).map(|(pid, _)| pid);
            let pids = startup.into_iter().chain(processes::checkpointer(pid));
            let sample = Activity::of(pids.chain(self.backend), processes::sleep_count);
            if sample.has_advanced(&self.sample) {
                self.advanced_at = sample.at;
                self.postgres.note_progress(self.limit);
            }
            self.sample = sample;
        }
    }
}

impl Drop for ProgressWatch<'_> {
    fn drop(&mut self) {
        *self.postgres.inner.advancing_until.lock() = None;
    }
}

impl Postgres {
    /// Makes [`Self::is_advancing`] true for this long.
    pub fn note_progress(&self, validity: Duration) {
        *self.inner.advancing_until.lock() = Some(Instant::now() + validity);
    }

    /// Awaits `work`, and meanwhile notes the progress of recovery, the checkpointer and `backend`.
    pub async fn watch_progress<T>(
        &self,
        backend: Option<i32>,
        work: impl Future<Output = T>,
    ) -> T {
        let mut watch = ProgressWatch::new(self, PROGRESS_VALIDITY);
        watch.backend = backend;
        let sampling = async {
            loop {
                sleep(SAMPLE_INTERVAL).await;
                if let Ok(ServerProcess::Running { pid, .. }) = self.postmaster().process().await {
                    watch.sample(Some(pid));
                }
            }
        };
        tokio::select! {
            result = work => result,
            never = sampling => never,
        }
    }

    /// Whether slow work, such as a promotion or a shutdown, has recently made progress.
    pub fn is_advancing(&self) -> bool {
        *self.inner.advancing_until.lock() > Some(Instant::now())
    }
}

impl Postmaster {
    /// The activity of all processes of the server; `None` if it is not known to run.
    pub async fn activity(&self) -> Option<Activity> {
        let ServerProcess::Running { pid, .. } = self.process().await.ok()? else {
            return None;
        };
        let read =
            move || Activity::of(processes::children(pid).into_iter().chain([pid]), |_| None);
        durable_file::blocking(read).await.ok()
    }
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use nix::sys::signal::Signal;

    use super::*;

    #[test]
    fn a_process_that_computes_advances_and_a_suspended_one_does_not() {
        let mut child = Command::new("yes").stdout(Stdio::null()).spawn().unwrap();
        let pid = child.id().cast_signed();
        let sample = || Activity::of([pid], processes::sleep_count);
        let first = sample();
        let has_computed = (0..1000).any(|_| {
            let earlier = sample();
            std::thread::sleep(std::time::Duration::from_millis(30));
            let now = sample();
            now.has_advanced(&earlier) && now.has_computed(&earlier)
        });
        processes::signal(pid, Signal::SIGSTOP);
        while !processes::is_frozen(pid) {
            std::thread::yield_now();
        }
        let suspended = sample();
        child.kill().unwrap();
        child.wait().unwrap();
        assert!(has_computed);
        assert!(!suspended.has_advanced(&first) && !suspended.has_computed(&first));
    }
}
