//! The guard's state and event loop.
//!
//! Each iteration checks the deadline first, and again after waiting: the timer only wakes the
//! loop, and the clock comparison decides. The loop advances a kill step by step, so clients are
//! still served while a process is slow to die. Client requests are handled in `requests`.

mod deadline;
mod killing;
mod shutdown;

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

use nix::sys::signalfd::SignalFd;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{WaitId, WaitIdOptions, WaitOptions, wait, waitid};
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, timerfd_create, timerfd_settime,
};

use crate::arguments::Arguments;
use crate::cgroup::Groups;
use crate::clock;
use crate::kill::{Cause, Killing, Scope};
use crate::locks::Locks;
use crate::log_line;
use crate::mutants::{self, Mutant};
use crate::process_scan;
use crate::process_scan::ProcessScan;
use crate::process_set::{FencedEpochs, ProcessSet};
use crate::processes::DirectoryId;
use crate::protocol::{
    Answer, Event, Exit, Granted, GuardLine, KillReport, Outcome, PostmasterExit, Refusal,
};
use crate::server::{ClientId, Server};
use crate::tools::Tools;
use crate::watchdog::Watchdog;

/// The pause between kill steps: short relative to the lease's kill margin (`stop_hard`), but long
/// enough to give exiting processes CPU time.
const KILL_STEP_PAUSE: Duration = Duration::from_millis(1);

/// Time for PostgreSQL's log collector to write the postmaster's last messages, which explain a failed start.
const DRAIN_NS: u64 = 300_000_000;

/// The privileges and capabilities that the guard obtained at startup.
#[derive(Debug, Clone)]
pub struct Privileges {
    /// The id of the current boot.
    pub boot_id: String,
    /// Whether SCHED_FIFO is in effect.
    pub real_time_priority: Granted,
    /// Whether `mlockall` succeeded.
    pub memory_lock: Granted,
    /// Whether `oom_score_adj` could be lowered.
    pub oom_protection: Granted,
    /// Whether the timer slack could be reduced.
    pub timer_slack: Granted,
    /// Whether a control group is available.
    pub cgroup: Granted,
    /// The measured time to kill one child and verify it.
    pub kill_latency: Option<Duration>,
}

/// The guard's state.
#[derive(Debug)]
pub struct Guard {
    pub(crate) arguments: Arguments,
    pub(crate) privileges: Privileges,
    pub(crate) pid: i32,
    pub(crate) groups: Option<Groups>,
    pub(crate) locks: Locks,
    pub(crate) tools: Tools,
    pub(crate) set: Option<ProcessSet>,
    /// The data directory in which the current process set was started.
    pub(crate) set_directory: Option<DirectoryId>,
    /// The directory that the data directory path resolves to. Refreshed only while no process set
    /// depends on it.
    pub(crate) path_directory: Option<DirectoryId>,
    pub(crate) fenced_epochs: FencedEpochs,
    pub(crate) killing: Option<Killing>,
    pub(crate) last_exit: Option<PostmasterExit>,
    pub(crate) last_kill: Option<KillReport>,
    pub(crate) last_id: u64,
    /// The cached process scan that answers `Status` while the postmaster is running.
    pub(crate) cached_scan: Option<CachedScan>,
    pub(crate) waiting_room: crate::waiting_room::WaitingRoom,
    pub(crate) watchdog: Watchdog,
    pub(crate) server: Option<Server>,
    shutdown: Option<shutdown::Shutdown>,
    /// A set whose log collector may still be writing, and when it is killed regardless.
    draining: Option<(u64, u64)>,
    signals: SignalFd,
    timer: OwnedFd,
}

/// A cached process scan. It may be stale, which is acceptable while the server is running.
#[derive(Debug, Clone)]
pub(crate) struct CachedScan {
    pub(crate) taken_ns: u64,
    pub(crate) set_id: u64,
    pub(crate) own: usize,
    pub(crate) foreign: Vec<i32>,
}

impl Guard {
    /// Creates the guard without serving clients yet.
    ///
    /// # Errors
    ///
    /// The timer could not be created.
    pub fn new(
        arguments: Arguments,
        privileges: Privileges,
        groups: Option<Groups>,
        locks: Locks,
        signals: SignalFd,
    ) -> io::Result<Self> {
        let timer = timerfd_create(
            TimerfdClockId::Boottime,
            TimerfdFlags::CLOEXEC | TimerfdFlags::NONBLOCK,
        )?;
        let watchdog = Watchdog::new(arguments.watchdog.clone(), arguments.watchdog_timeout);
        Ok(Self {
            path_directory: DirectoryId::of(&arguments.data_dir).ok(),
            arguments,
            privileges,
            pid: rustix::process::getpid().as_raw_nonzero().get(),
            groups,
            locks,
            tools: Tools::default(),
            set: None,
            set_directory: None,
            fenced_epochs: FencedEpochs::default(),
            killing: None,
            last_exit: None,
            last_kill: None,
            cached_scan: None,
            waiting_room: Default::default(),
            last_id: 0,
            watchdog,
            server: None,
            shutdown: None,
            draining: None,
            signals,
            timer,
        })
    }

    /// Kills the processes left by a previous guard, waiting for at most `limit`. After that the
    /// kill continues while clients are served, and the set is not reported as empty until it
    /// completes.
    pub fn kill_left_over(&mut self, limit: Duration) {
        let end_ns = clock::boottime_ns() + clock::nanoseconds(limit);
        self.begin_kill(Cause::LeftOver, Scope::Everything);
        while self.killing.is_some() && clock::boottime_ns() < end_ns {
            self.reap();
            self.step_kill();
            self.wait_for(Some(KILL_STEP_PAUSE));
        }
    }

    /// Serves clients until a shutdown requested by SIGTERM is complete.
    pub fn run(&mut self, server: Server) {
        self.server = Some(server);
        loop {
            self.check_deadline();
            self.step_kill();
            if self.poll_shutdown() {
                return;
            }
            let pause = match (&self.killing, self.shutdown) {
                // No process can run any more, so leave the CPU to the kernel's cleanup.
                (Some(killing), _) if killing.is_reported => Some(KILL_STEP_PAUSE * 5),
                (Some(_), _) => Some(KILL_STEP_PAUSE),
                (None, _) if self.is_freezing() => Some(KILL_STEP_PAUSE * 5),
                (None, Some(_)) => Some(KILL_STEP_PAUSE * 10),
                (None, None) => self.draining.map(|_| KILL_STEP_PAUSE * 10),
            };
            self.wait_for(pause);
            self.check_deadline();
            self.read_signals();
            self.reap();
            self.finish_draining();
            self.serve();
        }
    }

    fn serve(&mut self) {
        let received = self
            .server
            .as_mut()
            .map(Server::process_io)
            .unwrap_or_default();
        for received in received {
            // The deadline may pass while a long queue of requests is processed.
            self.check_deadline();
            self.handle_request(received);
        }
    }

    /// Sleeps until an event occurs or `pause` elapses.
    fn wait_for(&self, pause: Option<Duration>) {
        let mut list = vec![
            PollFd::from_borrowed_fd(self.timer.as_fd(), PollFlags::IN),
            PollFd::from_borrowed_fd(self.signals.as_fd(), PollFlags::IN),
        ];
        if let Some(server) = &self.server {
            server.watch(&mut list);
        }
        let pause = pause.and_then(|pause| Timespec::try_from(pause).ok());
        // An interrupted wait is treated as a normal wake-up.
        let _ = poll(&mut list, pause.as_ref());
    }

    /// Sets the timer to the process set's deadline, or disarms it if there is none.
    pub(crate) fn set_timer(&self) {
        let at_ns = self
            .set
            .as_ref()
            .and_then(ProcessSet::deadline_ns)
            .unwrap_or(0);
        self.set_timer_to(Duration::from_nanos(at_ns));
    }

    fn stop_timer(&self) {
        self.set_timer_to(Duration::ZERO);
    }

    fn set_timer_to(&self, at: Duration) {
        let zero = Timespec {
            tv_sec: 0,
            tv_nsec: 0,
        };
        let it_value = Timespec::try_from(at).unwrap_or(zero);
        let setting = Itimerspec {
            it_interval: zero,
            it_value,
        };
        if let Err(error) = timerfd_settime(&self.timer, TimerfdTimerFlags::ABSTIME, &setting) {
            log_line!(Error, "could not set the timer: {error}");
        }
    }

    /// Scans for all processes that could write to the data directory.
    pub(crate) fn scan_processes(&self) -> io::Result<ProcessScan> {
        process_scan::scan_all(
            self.groups.as_ref(),
            &self.directories(),
            &self.tools,
            self.pid,
        )
    }

    /// The directory at the data directory path, and the one that the set was started in, which may
    /// have been moved.
    fn directories(&self) -> Vec<DirectoryId> {
        let mut directories: Vec<DirectoryId> = self.set_directory.into_iter().collect();
        directories.extend(
            self.path_directory
                .filter(|identity| Some(*identity) != self.set_directory),
        );
        directories
    }

    /// Reaps all exited children, including adopted orphans.
    fn reap(&mut self) {
        while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG) {
            let pid = pid.as_raw_nonzero().get();
            let exit = match (status.exit_status(), status.terminating_signal()) {
                (Some(code), _) => Exit::Code(code),
                (None, Some(signal)) => Exit::Signal(signal),
                (None, None) => continue,
            };
            let at_ns = clock::boottime_ns();
            let is_postmaster = self
                .set
                .as_ref()
                .and_then(|set| set.postmaster)
                .is_some_and(|postmaster| postmaster.pid == pid);
            if is_postmaster {
                self.on_postmaster_exit(pid, exit, at_ns);
                continue;
            }
            for tool in self.tools.on_child_exit(pid, exit, at_ns) {
                if let Some(end) = tool.ended {
                    log_line!("tool {} (pid {}) {}", tool.id, tool.pid, end.exit);
                }
                self.publish(&Event::ToolExited(tool));
            }
        }
    }

    /// Ends the set once the log collector has exited, or its time is up.
    fn finish_draining(&mut self) {
        let Some((set_id, until_ns)) = self.draining else {
            return;
        };
        let peek = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        let has_children = waitid(WaitId::All, peek).is_ok();
        if has_children && clock::boottime_ns() < until_ns {
            return;
        }
        self.draining = None;
        if self.set.as_ref().is_some_and(|set| set.id == set_id) {
            self.begin_kill(Cause::PostmasterExited, Scope::Everything);
        }
    }

    /// The postmaster's children must not outlive it, because a busy backend would keep committing.
    fn on_postmaster_exit(&mut self, pid: i32, exit: Exit, at_ns: u64) {
        let Some(set) = &mut self.set else { return };
        set.postmaster = None;
        // A clean shutdown leaves the epoch usable for a restart under the same grant.
        if exit != Exit::Code(0)
            && let Some(armed) = set.armed
        {
            self.fenced_epochs.fence(armed.epoch);
        }
        // No child can commit after a clean shutdown, or in a set that was never armed.
        let may_drain = matches!(
            (exit, set.armed),
            (Exit::Code(0), _) | (Exit::Code(_), None)
        );
        let ended = PostmasterExit {
            set_id: set.id,
            pid,
            exit,
            at_ns,
        };
        self.last_exit = Some(ended);
        self.publish(&Event::PostmasterExited(ended));
        if self.killing.is_none() && !mutants::is_on(Mutant::PostmasterOnly) {
            if may_drain {
                self.draining = Some((ended.set_id, at_ns + DRAIN_NS));
            } else {
                self.begin_kill(Cause::PostmasterExited, Scope::Everything);
            }
        } else if let Some(killing) = &mut self.killing {
            killing.widen(Scope::Everything, Some(ended.set_id), self.groups.as_ref());
        }
        log_line!("postmaster {pid} of process set {} {exit}", ended.set_id);
    }

    /// Returns an id that no process set or tool has had since boot.
    pub(crate) fn fresh_id(&mut self) -> u64 {
        self.last_id = clock::boottime_ns().max(self.last_id + 1);
        self.last_id
    }

    pub(crate) fn publish(&mut self, event: &Event) {
        if let Some(server) = &mut self.server {
            server.publish(event);
        }
    }

    pub(crate) fn answer(
        &mut self,
        client: ClientId,
        id: Option<u64>,
        result: Result<Answer, Refusal>,
    ) {
        let outcome = match result {
            Ok(answer) => Outcome::Done(answer),
            Err(refusal) => Outcome::Refused(refusal),
        };
        if let Some(server) = &mut self.server {
            server.send(client, &GuardLine::Answer { id, outcome });
        }
    }
}
