//! Validates and executes the request to start a postmaster.

use rustix::process::Signal;

use crate::cgroup::Group;
use crate::clock;
use crate::guard::Guard;
use crate::log_line;
use crate::mutants::{self, Mutant};
use crate::process_set::{self, ProcessSet};
use crate::processes::{self, DirectoryId};
use crate::protocol::{
    Answer, Arm, FirstDeadline, ProcessId, Refusal, RefusalCode, StartPostmaster,
};
use crate::sys::{self, ChildPlan};

use super::refuse;

impl Guard {
    pub(super) fn start_postmaster(
        &mut self,
        request: &StartPostmaster,
        deadline: Option<FirstDeadline>,
    ) -> Result<Answer, Refusal> {
        self.check_can_start()?;
        let directory = self.checked_directory(request)?;
        if deadline.is_none() {
            self.require_standby_signal()?;
        }
        if let Err(error) = self
            .locks
            .lock_directory(&self.arguments.data_dir, directory)
        {
            return refuse(RefusalCode::DataDirectoryLocked, error.to_string());
        }
        self.path_directory = Some(directory);
        match self.scan_processes() {
            Ok(scan) if scan.is_empty() => {}
            Ok(scan) => {
                let pids: Vec<String> = scan
                    .own
                    .iter()
                    .chain(&scan.foreign)
                    .chain(&scan.tool_processes)
                    .map(|process| process.pid.to_string())
                    .collect();
                let message = format!(
                    "PostgreSQL processes are still running in the data directory: {}",
                    pids.join(", ")
                );
                return refuse(RefusalCode::SetNotEmpty, message);
            }
            Err(error) => {
                let message = format!("could not verify that the process set is empty: {error}");
                return refuse(RefusalCode::SetNotEmpty, message);
            }
        }
        // A set that was killed while it was suspended has left its group frozen.
        let group = self.groups.as_ref().map(|groups| &groups.postgres);
        let can_suspend = group.is_some_and(Group::has_freezer);
        if let Some(Err(error)) = group
            .filter(|it| it.is_frozen())
            .map(|it| it.set_frozen(false))
        {
            return refuse(
                RefusalCode::SpawnFailed,
                format!("could not thaw the control group: {error}"),
            );
        }
        let set_id = self.fresh_id();
        let mut set = ProcessSet {
            id: set_id,
            postmaster: None,
            started_ns: clock::boottime_ns(),
            armed: None,
            is_killed: false,
            may_refuse_connections: false,
            can_suspend,
            suspension: None,
            frozen: None,
        };
        // Nothing else would stop a primary whose daemon dies now.
        if let Some(first) = deadline {
            let requested = Arm {
                set_id,
                epoch: first.epoch,
                valid_until_ns: first.valid_until_ns,
                kill_at_ns: first.kill_at_ns,
            };
            process_set::arm(
                &mut set,
                self.fenced_epochs,
                requested,
                clock::boottime_ns(),
            )?;
        }
        let plan = ChildPlan::new(
            &request.program,
            &request.args,
            &request.env,
            &request.output,
            self.account_to_become(),
            mutants::instead(Mutant::NoDeathSignal, Signal::CONT, Signal::QUIT),
        );
        let group = self.groups.as_ref().map(|it| it.postgres.procs_file());
        let pid = plan
            .and_then(|plan| sys::start_child(&plan.protecting_postmaster(), group))
            .or_else(|error| {
                refuse(RefusalCode::SpawnFailed, format!("could not fork: {error}"))
            })?;
        let postmaster = ProcessId {
            pid,
            start_time: processes::start_time(pid).unwrap_or(0),
        };
        set.postmaster = Some(postmaster);
        self.set = Some(set);
        self.set_directory = Some(directory);
        self.extend_deadline();
        log_line!(
            "process set {set_id}: postmaster {pid} started ({})",
            request.program.display()
        );
        Ok(Answer::Started { set_id, postmaster })
    }

    fn check_can_start(&self) -> Result<(), Refusal> {
        if self.is_shutting_down() {
            return refuse(RefusalCode::Ending, "the guard is shutting down");
        }
        if let Some(killing) = &self.killing {
            let message = format!("a kill is in progress ({})", killing.cause.text());
            return refuse(RefusalCode::Killing, message);
        }
        match &self.set {
            Some(set) => refuse(
                RefusalCode::SetNotEmpty,
                format!("process set {} is running", set.id),
            ),
            None => Ok(()),
        }
    }

    /// Checks that the requested directory, the one on disk and the guard's own data directory are
    /// the same.
    fn checked_directory(&self, request: &StartPostmaster) -> Result<DirectoryId, Refusal> {
        let own = &self.arguments.data_dir;
        let wrong = |message| refuse(RefusalCode::WrongDataDirectory, message);
        let found = match (DirectoryId::of(&request.data_dir), DirectoryId::of(own)) {
            (Ok(requested), Ok(configured)) if requested == configured => configured,
            (Ok(_), _) => {
                return wrong(format!(
                    "{} is not this guard's data directory {}; restart clusterd-guard, and correct \
                     guard.env if that does not help",
                    request.data_dir.display(),
                    own.display()
                ));
            }
            (Err(error), _) => {
                return wrong(format!(
                    "could not stat {}: {error}",
                    request.data_dir.display()
                ));
            }
        };
        let expected = DirectoryId {
            dev: request.data_dir_dev,
            ino: request.data_dir_ino,
        };
        if expected != found {
            return wrong(format!(
                "the data directory is device {} inode {}, not device {} inode {}",
                found.dev, found.ino, expected.dev, expected.ino
            ));
        }
        Ok(found)
    }

    fn require_standby_signal(&self) -> Result<(), Refusal> {
        let signal = self.arguments.data_dir.join("standby.signal");
        if !std::fs::symlink_metadata(&signal).is_ok_and(|metadata| metadata.is_file()) {
            let message = format!(
                "{} is missing: without a lease, PostgreSQL must start as a standby",
                signal.display()
            );
            return refuse(RefusalCode::NoStandbySignal, message);
        }
        Ok(())
    }
}
