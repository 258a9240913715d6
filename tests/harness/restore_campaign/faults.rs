//! Injects a fault into a running backup or restore, and repeats the command if a kill ended it.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use rand::RngExt as _;

use super::recorder::Recorder;
use crate::cluster::host::Host;
use crate::cluster::member::signal;
use crate::services::object_store::StoreFault;
use crate::{WAIT_TIMEOUT, orphans, wait_until};

const COMMAND_TIMEOUT: Duration = Duration::from_secs(600);
/// The duration of each half of an outage.
const OUTAGE: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// Kills the daemon's child that transfers the data.
    KillWorker,
    /// Kills that daemon, and starts it again.
    KillDaemon,
    /// Kills `clusterd-backup restore` while it downloads.
    KillCommand,
    /// Kills it once it has started the server.
    KillCommandInReplay,
    /// The store closes all connections, and then answers 503. The command must outlast this.
    Outage,
}

impl Recorder {
    /// Runs a command to success. Returns whether the fault hit it, and its last output. `copy` is
    /// the directory of standalone restores.
    pub fn interrupt(
        &mut self,
        mut command: Command,
        fault: Fault,
        copy: &Path,
    ) -> Result<(bool, String)> {
        let gate = self
            .cluster
            .store
            .as_ref()
            .context("there is no object store")?
            .gate
            .clone();
        if fault != Fault::KillCommandInReplay {
            // More than the block hashes, and less than any backup or restore transfers.
            gate.close_after(self.rng.random_range(5 << 20..10 << 20));
        }
        let log = self.cluster.folder.join("interrupted.log");
        let file = fs::File::create(&log)?;
        command
            .stdin(Stdio::null())
            .stdout(file.try_clone()?)
            .stderr(file);
        let mut child = orphans::spawn(&mut command)?;
        let output = || fs::read_to_string(&log).unwrap_or_else(|error| error.to_string());
        let is_due = || match fault {
            Fault::KillCommandInReplay => copy.join("postmaster.pid").exists(),
            _ => gate.is_closed(),
        };
        // Not `wait_until`, whose pauses are longer than a short replay.
        let began = std::time::Instant::now();
        while !is_due() && child.try_wait()?.is_none() {
            ensure!(
                began.elapsed() < COMMAND_TIMEOUT,
                "the command hangs: {}",
                output()
            );
            std::thread::sleep(Duration::from_millis(10));
        }
        let has_hit = child.try_wait()?.is_none();
        match fault {
            _ if !has_hit => {}
            Fault::KillWorker => signal(self.worker()?.1, Signal::SIGKILL)?,
            Fault::KillDaemon => {
                let (member, _) = self.worker()?;
                self.cluster.members[member].kill_daemon()?;
                self.cluster.start_all()?;
            }
            Fault::KillCommand | Fault::KillCommandInReplay => child.kill()?,
            Fault::Outage => {
                for phase in [StoreFault::Refuses, StoreFault::Overloaded] {
                    self.cluster.set_store_fault(phase)?;
                    gate.open();
                    std::thread::sleep(OUTAGE);
                }
                self.cluster.open_repository()?;
            }
        }
        gate.open();
        let status = wait_until("the command to end", COMMAND_TIMEOUT, || {
            child.try_wait().transpose().ok_or_else(output)
        })??;
        if status.success() {
            return Ok((has_hit, output()));
        }
        ensure!(
            has_hit && fault != Fault::Outage,
            "the command ended with {status}: {}",
            output()
        );
        super::log(&format!(
            "Repeating the command after {status}: {}",
            output().trim()
        ));
        self.primary = self.cluster.wait_replicating(2 * WAIT_TIMEOUT)?;
        Ok((true, Host::run(command).context("repeat the command")?))
    }

    /// The member and PID of the process that takes or restores a backup.
    fn worker(&self) -> Result<(usize, i32)> {
        for (index, member) in self.cluster.members.iter().enumerate() {
            for (pid, _) in member.host.processes() {
                let line = fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
                if matches!(line.split('\0').nth(1), Some("take" | "rebuild")) {
                    return Ok((index, pid));
                }
            }
        }
        anyhow::bail!("no member has a worker")
    }
}
