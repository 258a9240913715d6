//! Kills all processes of a PostgreSQL server and verifies that they are gone.
//!
//! Killing only the postmaster is not enough: a busy backend keeps committing until its query ends
//! (measured: 15 s and 68,000 commits). A kill repeats rounds of signalling and scanning until a
//! scan finds no process. The guard serves clients between rounds, so a process in uninterruptible
//! disk wait prolongs the kill without blocking the guard.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use crate::cgroup::Groups;
use crate::clock;
use crate::log_line;
use crate::process_scan::ProcessScan;
use crate::processes::{self, Process};
use crate::protocol::KillReport;
use crate::server::ClientId;

/// After this many scans, a root process is killed even if it has not been seen stopped.
const MAX_SCANS_BEFORE_KILL: u32 = 20;

/// How long a killed process may remain a zombie before it counts as gone. A zombie is harmless,
/// but while its pid exists, a new postmaster takes it for the owner of `postmaster.pid` and
/// refuses to start. The guard reaps its own children at once; another parent may do so late or
/// never.
const ZOMBIE_LIMIT_NS: u64 = 3_000_000_000;

/// The nice value of a process whose memory the kernel is still freeing. It gets a third of a
/// normal CPU share on a busy machine, and no less, because a restarting server waits for it.
const EXITING_NICE: i32 = 5;

/// The reason for a kill.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Cause {
    /// The lease is about to expire.
    Deadline,
    /// A client requested the kill.
    Requested(String),
    /// The postmaster exited, and its children must not outlive it.
    PostmasterExited,
    /// Processes of a previous guard were found at startup.
    LeftOver,
    /// The guard is shutting down.
    Shutdown,
    /// The data directory has PostgreSQL processes that the guard did not start.
    Foreign,
}

impl Cause {
    /// The reason as shown in reports and log lines.
    pub fn text(&self) -> String {
        match self {
            Self::Deadline => "deadline".to_owned(),
            Self::Requested(reason) => format!("ordered: {reason}"),
            Self::PostmasterExited => "the postmaster exited".to_owned(),
            Self::LeftOver => "left over from an earlier guard".to_owned(),
            Self::Shutdown => "the guard is shutting down".to_owned(),
            Self::Foreign => "foreign processes in the data directory".to_owned(),
        }
    }

    /// Whether this kill fences the set's epoch, so that it can never be armed again.
    pub fn fences_epoch(&self) -> bool {
        match self {
            Self::Deadline | Self::Requested(_) | Self::Shutdown => true,
            Self::PostmasterExited | Self::LeftOver | Self::Foreign => false,
        }
    }
}

/// The processes that a kill targets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// The supervised process set and every other PostgreSQL process in the data directory.
    Everything,
    /// Only the processes that the guard did not start.
    Foreign,
}

/// A kill in progress.
#[derive(Debug)]
pub struct Killing {
    /// The reason for the kill.
    pub cause: Cause,
    /// The targeted processes.
    pub scope: Scope,
    /// The id of the targeted process set.
    pub set_id: Option<u64>,
    /// When the kill began.
    pub begin_ns: u64,
    /// The clients, with their request ids, that are waiting for the kill to be verified.
    pub waiting: Vec<(ClientId, u64)>,
    seen: BTreeSet<i32>,
    /// Individually killed processes and their start times, tracked until each is dead. An exiting
    /// process leaves its working directory, and so the scan, shortly before it is gone.
    dying: BTreeMap<i32, u64>,
    /// Root processes that were stopped before the current scan began, and so have not forked
    /// since.
    stopped: HashSet<i32>,
    /// Without a control group, PostgreSQL processes are killed first and all others afterwards.
    is_quick: bool,
    scans: u32,
    empty_scans: u32,
    /// Whether completion was reported to the waiting clients and the subscribers.
    pub is_reported: bool,
}

/// The result of a kill round.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KillProgress {
    /// Processes remain, or the result is uncertain: scan again immediately.
    Rescan,
    /// Signalled processes need time to exit.
    Dying,
    /// It is verified that no process is left.
    Complete,
}

impl Killing {
    /// Starts a kill. The control group is killed immediately, before `/proc` is scanned.
    pub fn begin(
        cause: Cause,
        scope: Scope,
        set_id: Option<u64>,
        begin_ns: u64,
        groups: Option<&Groups>,
    ) -> Self {
        let mut killing = Self {
            cause,
            scope,
            set_id,
            begin_ns,
            waiting: Vec::new(),
            seen: BTreeSet::new(),
            dying: BTreeMap::new(),
            stopped: HashSet::new(),
            is_quick: groups.is_none() && scope == Scope::Everything,
            scans: 0,
            empty_scans: 0,
            is_reported: false,
        };
        killing.kill_group(groups);
        killing
    }

    /// Extends the kill to a wider scope.
    pub fn widen(&mut self, scope: Scope, set_id: Option<u64>, groups: Option<&Groups>) {
        if scope == Scope::Everything && self.scope == Scope::Foreign {
            self.scope = scope;
            self.set_id = set_id;
            self.empty_scans = 0;
            self.is_reported = false;
            self.is_quick = groups.is_none();
            self.kill_group(groups);
        }
    }

    /// Sends SIGKILL to the whole control group. Called repeatedly, in case a process has joined it
    /// since.
    pub fn kill_group(&mut self, groups: Option<&Groups>) {
        let (Some(groups), Scope::Everything) = (groups, self.scope) else {
            return;
        };
        let list = groups.postgres.processes().unwrap_or_default();
        // Signal each process first, because a signal waits for no lock. On a busy host
        // `cgroup.kill` alone can take over a second, presumably waiting for the global cgroup
        // lock.
        list.iter().for_each(|pid| processes::kill_pid(*pid));
        let killed = groups.postgres.kill();
        list.iter().for_each(|pid| processes::boost_priority(*pid));
        self.seen.extend(list);
        if let Err(error) = killed {
            log_line!(Warning, "could not kill the control group: {error}");
        }
    }

    /// Whether the next scan only needs to cover PostgreSQL processes.
    pub fn is_quick(&self) -> bool {
        self.is_quick
    }

    /// Whether killed processes remain in the control group. A full scan must then wait, because
    /// they need the CPU to exit.
    pub fn is_group_dying(&self, groups: Option<&Groups>) -> bool {
        self.scope == Scope::Everything
            && self.scans > 0
            && groups.is_some_and(|groups| matches!(groups.postgres.is_empty(), Ok(false)))
    }

    /// Kills the control group again only if it has new processes, leaving the CPU to those that
    /// are exiting.
    pub fn kill_new_processes(&mut self, groups: Option<&Groups>) {
        let list = groups.and_then(|groups| groups.postgres.processes().ok());
        if list.is_some_and(|list| list.iter().any(|pid| !self.seen.contains(pid))) {
            self.kill_group(groups);
        }
    }

    /// Whether no process in the control group, and no other process found, can run user code
    /// again, so no write can be acknowledged. The kernel may still be freeing their memory.
    pub fn is_harmless(&self, groups: Option<&Groups>) -> bool {
        let list = || groups.and_then(|groups| groups.postgres.processes().ok());
        let Some(listed) = list().map(BTreeSet::from_iter) else {
            return false;
        };
        self.scans > 0
            && listed.iter().copied().all(processes::has_ended)
            && self.dying.keys().copied().all(processes::has_ended)
            // Without `cgroup.kill`, a process may have completed a fork just before it ended.
            && list().is_some_and(|now| now.iter().all(|pid| listed.contains(pid)))
    }

    /// Lowers the priority of the exiting processes in favor of running ones.
    pub fn lower_priority(&self) {
        let remaining = self
            .seen
            .iter()
            .filter(|pid| processes::read(**pid).is_some());
        for pid in remaining {
            let _ = crate::priority::set(*pid, EXITING_NICE);
        }
    }

    /// Runs one kill round on the processes that the scan found.
    pub fn kill_round(&mut self, scan: &ProcessScan, groups: Option<&Groups>) -> KillProgress {
        self.scans += 1;
        let targets: Vec<&Process> = match self.scope {
            Scope::Everything => scan
                .own
                .iter()
                .chain(&scan.foreign)
                .chain(&scan.tool_processes)
                .collect(),
            Scope::Foreign => scan.foreign.iter().collect(),
        };
        if targets.is_empty() {
            return self.on_empty_scan(groups);
        }
        self.empty_scans = 0;
        // The group is killed as a whole.
        self.kill_new_processes(groups);
        self.seen.extend(targets.iter().map(|process| process.pid));
        self.dying.extend(
            targets
                .iter()
                .map(|process| (process.pid, process.start_time)),
        );
        if groups.is_none() {
            return self.stop_then_kill(&targets);
        }
        let is_member = |process: &Process| scan.own.iter().any(|own| own.pid == process.pid);
        let others: Vec<&Process> = targets
            .into_iter()
            .filter(|process| !is_member(process))
            .collect();
        if others.is_empty() {
            KillProgress::Dying
        } else {
            self.stop_then_kill(&others)
        }
    }

    fn on_empty_scan(&mut self, groups: Option<&Groups>) -> KillProgress {
        let waits_for_zombies = clock::boottime_ns() < self.begin_ns + ZOMBIE_LIMIT_NS;
        self.dying.retain(|pid, start_time| {
            processes::start_time(*pid) == Some(*start_time)
                && (waits_for_zombies || processes::read(*pid).is_some())
        });
        if !self.dying.is_empty() {
            // A child that executed a command, such as archive_command, while it was being stopped is
            // no longer recognized as PostgreSQL, and would stay stopped.
            let survivors = self.dying.keys().filter_map(|pid| processes::read(*pid));
            survivors
                .filter(|process| self.dying.get(&process.pid) == Some(&process.start_time))
                .for_each(|process| process.kill());
            return KillProgress::Dying;
        }
        if std::mem::take(&mut self.is_quick) {
            return KillProgress::Rescan;
        }
        self.empty_scans += 1;
        let Some(groups) = groups else {
            // A single scan can miss a child that was forked while it ran.
            return if self.empty_scans > 1 {
                KillProgress::Complete
            } else {
                KillProgress::Rescan
            };
        };
        let is_certain =
            self.scope == Scope::Foreign || groups.postgres.is_empty().unwrap_or(false);
        if is_certain {
            KillProgress::Complete
        } else {
            KillProgress::Dying
        }
    }

    /// Stops the root processes (the postmaster and orphans) so that they cannot fork, and kills
    /// their descendants. A root is killed only after a scan that began when it was already
    /// stopped, because only such a scan saw all its children.
    fn stop_then_kill(&mut self, targets: &[&Process]) -> KillProgress {
        let pids: HashSet<i32> = targets.iter().map(|process| process.pid).collect();
        let (descendants, roots): (Vec<&Process>, Vec<&Process>) = targets
            .iter()
            .copied()
            .partition(|process| pids.contains(&process.parent));
        descendants.iter().for_each(|process| process.kill());
        let mut progress = KillProgress::Dying;
        for root in roots {
            if self.stopped.contains(&root.pid) || self.scans > MAX_SCANS_BEFORE_KILL {
                root.kill();
                continue;
            }
            root.stop();
            if processes::read(root.pid).is_some_and(|current| current.is_stopped()) {
                self.stopped.insert(root.pid);
                progress = KillProgress::Rescan;
            }
        }
        progress
    }

    /// The report of a verified kill.
    pub fn report(&self, end_ns: u64) -> KillReport {
        KillReport {
            set_id: self.set_id,
            reason: self.cause.text(),
            begin_ns: self.begin_ns,
            end_ns,
            killed: u32::try_from(self.seen.len()).unwrap_or(u32::MAX),
            verified: true,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt as _;
    use std::process::Command;

    use rustix::process::{Pid, Signal, kill_process};

    use super::*;

    #[test]
    fn stopped_process_missing_from_later_scan_is_still_killed() {
        let mut child = Command::new("sleep").arg("1000").spawn().unwrap();
        let own = vec![processes::read(child.id().cast_signed()).unwrap()];
        let mut killing = Killing::begin(
            Cause::Deadline,
            Scope::Everything,
            None,
            clock::boottime_ns(),
            None,
        );
        killing.kill_round(
            &ProcessScan {
                own,
                ..ProcessScan::default()
            },
            None,
        );
        killing.kill_round(&ProcessScan::default(), None);
        // If the child survived, it exits with a different signal.
        for signal in [Signal::TERM, Signal::CONT] {
            kill_process(Pid::from_child(&child), signal).unwrap();
        }
        assert_eq!(child.wait().unwrap().signal(), Some(Signal::KILL.as_raw()));
    }
}
