//! Builds the reply to a `Status` request.

use crate::guard::{CachedScan, Guard};
use crate::process_set::ProcessSet;
use crate::processes::{self, DirectoryId};
use crate::protocol::Status;
use crate::{clock, priority};

/// The minimum interval between `/proc` scans while the postmaster is running. Scanning is the
/// guard's only significant cost. A cached scan is never used to report an empty set.
const SCAN_INTERVAL_NS: u64 = 2_000_000_000;

impl Guard {
    pub(crate) fn status(&mut self) -> Status {
        if self.set.is_none() && self.killing.is_none() {
            self.path_directory = DirectoryId::of(&self.arguments.data_dir).ok();
        }
        self.hasten_exiting_postmaster();
        let is_killed = self
            .killing
            .as_ref()
            .is_some_and(|killing| killing.is_reported);
        let (processes, is_empty, not_verified, foreign) = match self.recent_scan() {
            // The kernel is still cleaning up, and the client will ask again afterwards.
            None if is_killed => (0, false, None, Vec::new()),
            // The postmaster is running, so the set cannot be empty.
            Some(recent) => (recent.own, false, None, recent.foreign),
            None => self.fresh_scan(),
        };
        Status {
            now_ns: clock::boottime_ns(),
            set: self.set.as_ref().map(ProcessSet::status),
            processes: u32::try_from(processes).unwrap_or(u32::MAX),
            empty: is_empty,
            not_verified,
            burnt_epoch: self.fenced_epochs.highest(),
            killing: self.killing.as_ref().map(|killing| killing.cause.text()),
            last_exit: self.last_exit,
            last_kill: self.last_kill.clone(),
            tools: self.tools.status(),
            foreign,
            is_shutting_down: self.is_shutting_down(),
            can_start_primary: true,
        }
    }
}

impl Guard {
    /// A dying postmaster wakes all its children before its parent is notified, and would then finish
    /// its exit only after theirs.
    fn hasten_exiting_postmaster(&self) {
        if let Some(postmaster) = self.set.as_ref().and_then(|set| set.postmaster)
            && processes::has_ended(postmaster.pid)
        {
            // It is an unreaped child, so its pid cannot have been reused.
            let _ = priority::raise(postmaster.pid);
        }
    }

    /// The cached scan, if it is recent and the postmaster has been running since.
    fn recent_scan(&self) -> Option<CachedScan> {
        let set = self.set.as_ref().filter(|_| self.killing.is_none())?;
        set.postmaster?;
        let recent = self.cached_scan.as_ref()?;
        let age = clock::boottime_ns().saturating_sub(recent.taken_ns);
        (recent.set_id == set.id && age < SCAN_INTERVAL_NS).then(|| recent.clone())
    }

    fn fresh_scan(&mut self) -> (usize, bool, Option<String>, Vec<i32>) {
        let scan = match self.scan_processes() {
            Ok(scan) => scan,
            Err(error) => return (0, false, Some(error.to_string()), Vec::new()),
        };
        let is_quiet = self.set.is_none() && self.killing.is_none();
        let foreign: Vec<i32> = scan.foreign.iter().map(|process| process.pid).collect();
        self.cached_scan = self.set.as_ref().map(|set| CachedScan {
            taken_ns: clock::boottime_ns(),
            set_id: set.id,
            own: scan.own.len(),
            foreign: foreign.clone(),
        });
        (scan.own.len(), is_quiet && scan.is_empty(), None, foreign)
    }
}
