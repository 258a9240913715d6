//! Enforces the lease deadline: suspends the process set if it can, and otherwise kills it.
//!
//! Only a later deadline of the same epoch resumes a set. A guard that dies leaves it frozen, and the
//! next one thaws the control group only when it is empty.

use std::collections::BTreeSet;
use std::io;

use crate::cgroup::Group;
use crate::kill::{Cause, Scope};
use crate::mutants::{self, Mutant};
use crate::process_set::Frozen;
use crate::processes::{self, Process};
use crate::{clock, log_line};

use super::Guard;

impl Guard {
    /// Suspends or kills the process set if its deadline has passed.
    pub(crate) fn check_deadline(&mut self) {
        let Some(set) = &self.set else { return };
        let Some((armed, deadline_ns)) = set.armed.zip(set.deadline_ns()) else {
            return;
        };
        let is_fenced = self.fenced_epochs.highest() >= Some(armed.epoch);
        let is_killing = self
            .killing
            .as_ref()
            .is_some_and(|killing| killing.scope == Scope::Everything);
        if is_fenced && is_killing {
            return;
        }
        if mutants::is_on(Mutant::GuardNeverKills) {
            // An expired timer would make the loop spin at real-time priority.
            return self.stop_timer();
        }
        let is_due = clock::boottime_ns() >= deadline_ns;
        let may_resume = set.suspension.is_some()
            && set.postmaster.is_some()
            && !is_fenced
            && !self.is_shutting_down();
        let suspended = match &set.frozen {
            None if !is_due => return,
            None if may_resume => self.freeze(),
            Some(frozen) if may_resume && !frozen.is_verified => self.verify_frozen(is_due),
            Some(_) if may_resume && !is_due => return,
            None | Some(_) => return self.begin_kill(Cause::Deadline, Scope::Everything),
        };
        if let Err(error) = suspended {
            self.begin_kill(Cause::Deadline, Scope::Everything);
            log_line!(Warning, "could not suspend PostgreSQL: {error}");
        }
    }

    /// Whether a suspension has yet to be verified.
    pub(super) fn is_freezing(&self) -> bool {
        let frozen = self.set.as_ref().and_then(|set| set.frozen.as_ref());
        frozen.is_some_and(|frozen| !frozen.is_verified)
    }

    fn group(&self) -> io::Result<&Group> {
        let groups = self.groups.as_ref().ok_or(io::ErrorKind::Unsupported)?;
        Ok(&groups.postgres)
    }

    fn freeze(&mut self) -> io::Result<()> {
        let since_ns = clock::boottime_ns();
        // The freezer takes the global cgroup lock, which can outlast the lease on a busy host. A signal
        // waits for no lock.
        let stopped = stop_each(self.group()?)?;
        self.group()?.set_frozen(true)?;
        if let Some(set) = &mut self.set {
            set.frozen = Some(Frozen {
                since_ns,
                is_verified: false,
                stopped,
            });
        }
        self.set_timer();
        if self.scan_processes()?.foreign.is_empty() {
            return Ok(());
        }
        Err(io::Error::other("a process is outside its control group"))
    }

    /// A process that waits for a disk, or for a CPU with SIGSTOP pending, stops before it runs user code
    /// again. A kill could not stop it any sooner.
    fn verify_frozen(&mut self, is_due: bool) -> io::Result<()> {
        let group = self.group()?;
        if !group.is_frozen() {
            if !is_due {
                return Ok(());
            }
            let mut all = group.processes()?.into_iter().filter_map(processes::read);
            let frozen = self.set.iter().flat_map(|set| &set.frozen);
            let signaled: BTreeSet<i32> =
                frozen.flat_map(|it| &it.stopped).map(|it| it.pid).collect();
            if all.any(|process| process.state == 'R' && !signaled.contains(&process.pid)) {
                return Err(io::ErrorKind::TimedOut.into());
            }
        }
        if let Some(frozen) = self.set.as_mut().and_then(|set| set.frozen.as_mut()) {
            frozen.is_verified = true;
        }
        // The set stays frozen even if the guard hangs, so a reset would prevent nothing.
        self.watchdog.disarm();
        self.set_timer();
        log_line!(
            Warning,
            "suspended PostgreSQL, because its lease was not renewed"
        );
        Ok(())
    }

    /// Acts on a deadline that has moved forward, which resumes a suspended set.
    pub(crate) fn extend_deadline(&mut self) {
        let now_ns = clock::boottime_ns();
        if let Some(set) = self
            .set
            .as_mut()
            .filter(|set| set.runs_until_ns() > Some(now_ns))
        {
            self.watchdog.feed();
            if let Some(frozen) = set.frozen.take() {
                self.resume(frozen);
            }
        }
        self.set_timer();
    }

    fn resume(&mut self, frozen: Frozen) {
        let thawed = self.group().and_then(|group| group.set_frozen(false));
        // The lease may have ended during the wait for the cgroup lock.
        let now_ns = clock::boottime_ns();
        if thawed.is_err() || self.set.as_ref().and_then(|set| set.runs_until_ns()) <= Some(now_ns)
        {
            return self.begin_kill(Cause::Deadline, Scope::Everything);
        }
        frozen.stopped.iter().for_each(Process::resume);
        log_line!(
            "resumed PostgreSQL after {} ms",
            (now_ns - frozen.since_ns) / 1_000_000
        );
    }
}

/// Sends SIGSTOP to the running processes of `group`, and returns them. The second round finds the
/// children that were forked during the first.
fn stop_each(group: &Group) -> io::Result<Vec<Process>> {
    let (mut seen, mut stopped) = (BTreeSet::new(), Vec::new());
    for _ in 0..2 {
        let mut new = group.processes()?;
        new.retain(|pid| seen.insert(*pid));
        stopped.extend(processes::stop_all(&new));
    }
    Ok(stopped)
}
