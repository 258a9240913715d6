//! Builds the reply to a `Status` request.

use crate::clock;
use crate::guard::{Guard, LastCensus};
use crate::process_set::ProcessSet;
use crate::processes::Identity;
use crate::protocol::Status;

/// The minimum interval between `/proc` scans while the postmaster is running. Scanning is the
/// guard's only significant cost. A cached scan is never used to report an empty set.
const CENSUS_EVERY_NS: u64 = 2_000_000_000;

impl Guard {
    pub(crate) fn status(&mut self) -> Status {
        if self.set.is_none() && self.killing.is_none() {
            self.path_directory = Identity::of(&self.arguments.data_dir).ok();
        }
        let is_killed = self.killing.as_ref().is_some_and(|killing| killing.is_told);
        let (processes, is_empty, not_verified, foreign) = match self.recent_census() {
            // The kernel is still cleaning up, and the client will ask again afterwards.
            None if is_killed => (0, false, None, Vec::new()),
            // The postmaster is running, so the set cannot be empty.
            Some(recent) => (recent.own, false, None, recent.foreign),
            None => self.fresh_census(),
        };
        Status {
            now_ns: clock::boottime_ns(),
            set: self.set.as_ref().map(ProcessSet::status),
            processes: u32::try_from(processes).unwrap_or(u32::MAX),
            empty: is_empty,
            not_verified,
            burnt_epoch: self.burnt.highest(),
            killing: self.killing.as_ref().map(|killing| killing.cause.text()),
            last_exit: self.last_exit,
            last_kill: self.last_kill.clone(),
            tools: self.tools.status(),
            foreign,
        }
    }
}

impl Guard {
    /// The cached scan, if it is recent and the postmaster has been running since.
    fn recent_census(&self) -> Option<LastCensus> {
        let set = self.set.as_ref().filter(|_| self.killing.is_none())?;
        set.postmaster?;
        let recent = self.last_census.as_ref()?;
        let age = clock::boottime_ns().saturating_sub(recent.taken_ns);
        (recent.set_id == set.id && age < CENSUS_EVERY_NS).then(|| recent.clone())
    }

    fn fresh_census(&mut self) -> (usize, bool, Option<String>, Vec<i32>) {
        let scan = match self.census() {
            Ok(scan) => scan,
            Err(error) => return (0, false, Some(error.to_string()), Vec::new()),
        };
        let is_quiet = self.set.is_none() && self.killing.is_none();
        let foreign: Vec<i32> = scan.foreign.iter().map(|process| process.pid).collect();
        self.last_census = self.set.as_ref().map(|set| LastCensus {
            taken_ns: clock::boottime_ns(),
            set_id: set.id,
            own: scan.own.len(),
            foreign: foreign.clone(),
        });
        (scan.own.len(), is_quiet && scan.is_empty(), None, foreign)
    }
}
