//! A thread that finds tasks that spin or stall, and feeds systemd's watchdog.
//!
//! It counts its own ticks and the tasks' CPU time, so a stalled host or disk accuses no task.

use std::path::{Path, PathBuf};
use std::time::Duration;

use super::{Task, all};

const TICK: Duration = Duration::from_secs(1);
/// The CPU time that a task may use without yielding. A stalled member loop keeps the lease for longer.
const SPIN_LIMIT: Duration = Duration::from_secs(5);
/// How long a task that does yield may run almost without a pause.
const BUSY_LIMIT: Duration = Duration::from_secs(120);
/// In a debug build, a test makes a task panic by writing its name to this file in the state directory.
const FAULT_FILE: &str = "fail-task";

/// Starts the thread.
///
/// # Errors
/// The thread cannot be created.
pub fn start_monitor(state_dir: &Path) -> std::io::Result<()> {
    let fault_file = clusterd_guard::mutants::IS_DEBUG_BUILD.then(|| state_dir.join(FAULT_FILE));
    let thread = std::thread::Builder::new().name("clusterd-watch".to_owned());
    thread.spawn(move || monitor(fault_file)).map(drop)
}

fn monitor(fault_file: Option<PathBuf>) {
    loop {
        // If the notifications do not arrive, systemd says so.
        let _ = clusterd_guard::startup::notify("WATCHDOG=1");
        std::thread::sleep(TICK);
        let doomed = fault_file.as_ref().and_then(|file| {
            let name = std::fs::read_to_string(file)
                .ok()
                .filter(|it| !it.is_empty())?;
            std::fs::remove_file(file).ok().map(|()| name)
        });
        let tasks = all();
        let tasks = || tasks.iter().map(|task| task.lock());
        let essential: Vec<i32> = tasks()
            .filter(|it| it.is_essential)
            .map(|it| it.thread)
            .collect();
        for mut task in tasks() {
            task.is_doomed |= doomed.as_deref() == Some(task.name);
            if task.is_stuck(cpu_time) && essential.contains(&task.thread) {
                tracing::error!("clusterd is exiting; PostgreSQL keeps running under the guard");
                std::process::exit(1);
            }
        }
    }
}

fn cpu_time(thread: i32) -> Option<Duration> {
    let stat = procfs::process::Process::myself()
        .ok()?
        .task_from_tid(thread)
        .ok()?
        .stat()
        .ok()?;
    Some(Duration::from_millis(
        (stat.utime + stat.stime) * 1000 / procfs::ticks_per_second(),
    ))
}

impl Task {
    /// Counts one tick, and records a failure. Returns whether only a new process can help.
    fn is_stuck(&mut self, cpu_time: impl Fn(i32) -> Option<Duration>) -> bool {
        self.progress_due = self.progress_due.map(|left| left.saturating_sub(TICK));
        self.busy_for = if self.is_polled {
            BUSY_LIMIT.min(self.busy_for + TICK)
        } else {
            self.busy_for.saturating_sub(TICK * 10)
        };
        let cpu = self.is_polled.then(|| cpu_time(self.thread)).flatten();
        if cpu.is_some_and(|cpu| cpu >= *self.cpu_before.get_or_insert(cpu) + SPIN_LIMIT) {
            self.is_down = true;
            self.fail("spins without yielding".to_owned());
            return true;
        }
        let is_overdue = self.progress_due == Some(Duration::ZERO);
        if is_overdue {
            self.fail("has stalled".to_owned());
        } else if self.busy_for == BUSY_LIMIT {
            self.fail("has occupied its thread for minutes".to_owned());
        }
        is_overdue
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stuck_after(mut task: Task, cpu_per_tick: Duration) -> (Option<u32>, bool) {
        let tick = (0..200).find(|tick| task.is_stuck(|_| Some(cpu_per_tick * *tick)));
        (tick, task.failure.is_some())
    }

    #[test]
    fn a_task_is_stuck_if_it_spins_or_stalls_but_not_if_it_waits_for_a_disk() {
        let polled = || Task {
            is_polled: true,
            ..Task::default()
        };
        let due = Task {
            progress_due: Some(TICK * 30),
            ..Task::default()
        };
        assert_eq!(stuck_after(polled(), TICK), (Some(5), true));
        assert_eq!(stuck_after(due, Duration::ZERO), (Some(29), true));
        assert_eq!(stuck_after(polled(), Duration::ZERO), (None, true));
        assert_eq!(stuck_after(Task::default(), TICK), (None, false));
        assert!(cpu_time(nix::unistd::gettid().as_raw()).is_some());
    }
}
