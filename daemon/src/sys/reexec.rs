//! Reloads the configuration, secrets and certificates by re-executing the daemon.
//!
//! Every key is reloaded the same way, by a restart that interrupts no PostgreSQL session. `exec`
//! keeps the process id, so the service manager does not notice. The files are validated first with
//! `--check-config`; if they are invalid, nothing changes.

use std::ffi::OsString;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Output, Stdio};
use std::time::Duration;

use anyhow::Context;
use clusterd_guard::sys;
use tokio::sync::watch;

/// Timeout for validating the files, whose disk may be stalled.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// The lease is still renewed meanwhile.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(1);
/// Set for a re-executed daemon: the id of the reload request that it completes, or else empty.
const REQUEST_VARIABLE: &str = "CLUSTERD_REEXECUTED_FOR";

/// Whether this process has replaced an earlier one, whose environment it has inherited.
pub fn is_reexecuted() -> bool {
    std::env::var_os(REQUEST_VARIABLE).is_some()
}

/// What loading the configuration has left undone.
#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct ReloadOutcome {
    /// The changed secrets whose old values remain valid. They fail the reload.
    pub unapplied: Vec<String>,
    /// Warnings, and other changed keys that need a further step.
    pub notes: Vec<String>,
}

impl ReloadOutcome {
    /// The message for the operator.
    ///
    /// # Errors
    /// A secret was not applied.
    pub fn describe(&self, member: &str) -> Result<String, String> {
        let details = self.unapplied.iter().chain(&self.notes);
        let details: String = details.flat_map(|text| ["; ", text]).collect();
        if self.unapplied.is_empty() {
            Ok(format!("reload of {member} completed{details}"))
        } else {
            Err(format!("not every change was applied{details}"))
        }
    }
}

/// Why the configuration files were not accepted.
#[derive(Debug, thiserror::Error)]
pub enum CheckError {
    /// Validation did not finish in time.
    #[error("could not read the configuration files within {}s", CHECK_TIMEOUT.as_secs())]
    TimedOut,
    /// The executable could not be run.
    #[error("could not run {}: {source}", executable.display())]
    Run {
        /// Its path.
        executable: PathBuf,
        /// The cause.
        source: std::io::Error,
    },
    /// The problems that `--check-config` reported.
    #[error("{0}")]
    Invalid(String),
}

/// The command line to re-execute, and the state of the configuration files at startup.
#[derive(Clone, Debug)]
pub struct Reexec {
    executable: PathBuf,
    arguments: Vec<OsString>,
    sources: Vec<PathBuf>,
    fingerprints: Option<Vec<Option<Fingerprint>>>,
    outcome: ReloadOutcome,
    restarting: watch::Sender<bool>,
}

/// Identifies a version of a file: device, inode, size, ctime seconds and nanoseconds.
type Fingerprint = (u64, u64, u64, i64, i64);

/// `None` if a file cannot be examined, as in a directory that only root can enter.
fn fingerprints(sources: &[PathBuf]) -> Option<Vec<Option<Fingerprint>>> {
    let fingerprint = |path: &PathBuf| {
        let file = cluster_host::files::if_exists(std::fs::metadata(path)).ok()?;
        Some(file.map(|it| (it.dev(), it.ino(), it.size(), it.ctime(), it.ctime_nsec())))
    };
    sources.iter().map(fingerprint).collect()
}

impl Reexec {
    /// Records the command line and the current state of the configuration files.
    ///
    /// # Errors
    /// The path of the running executable is unknown.
    pub fn capture(sources: Vec<PathBuf>, outcome: ReloadOutcome) -> anyhow::Result<Reexec> {
        Ok(Reexec {
            executable: cluster_host::executable::path()
                .context("could not determine the path of the clusterd executable")?,
            arguments: std::env::args_os().skip(1).collect(),
            fingerprints: fingerprints(&sources),
            sources,
            outcome,
            restarting: watch::Sender::default(),
        })
    }

    /// Becomes true before this process ends. It waits briefly until every receiver is dropped.
    pub fn restarting(&self) -> watch::Receiver<bool> {
        self.restarting.subscribe()
    }

    /// Tells those receivers that this process is about to end.
    pub async fn announce(&self) {
        let _ = tokio::time::timeout(ANNOUNCE_TIMEOUT, super::carry_over::save()).await;
        self.restarting.send_replace(true);
        let _ = tokio::time::timeout(ANNOUNCE_TIMEOUT, self.restarting.closed()).await;
    }

    /// Whether any of the files may have changed since startup.
    pub fn files_changed(&self) -> bool {
        self.fingerprints.is_none() || fingerprints(&self.sources) != self.fingerprints
    }

    /// Carries out a reload request. If the files may have changed, this does not return: the daemon
    /// re-executes itself, and the new process gets the outcome when it finds the request open.
    ///
    /// # Errors
    /// The files are invalid; nothing has changed.
    pub async fn reload(&self, request: &str) -> Result<ReloadOutcome, CheckError> {
        if std::env::var_os(REQUEST_VARIABLE).is_some_and(|id| id == request) {
            return Ok(self.outcome.clone());
        }
        // Even if no file of ours has changed: PostgreSQL is about to reread its certificate.
        self.check().await?;
        if self.files_changed() || !self.outcome.unapplied.is_empty() {
            self.announce().await;
            self.exec_for(request);
        }
        Ok(ReloadOutcome::default())
    }

    /// Runs the executable with this process's arguments and `flag`.
    async fn run_with(&self, flag: &str) -> Result<Output, CheckError> {
        let mut command = tokio::process::Command::new(&self.executable);
        command
            .args(&self.arguments)
            .arg(flag)
            .stdin(Stdio::null())
            .kill_on_drop(true);
        // Secret files may be readable only by root.
        sys::own_session_as_root(command.as_std_mut());
        let output = tokio::time::timeout(CHECK_TIMEOUT, command.output()).await;
        output
            .map_err(|_elapsed| CheckError::TimedOut)?
            .map_err(|source| CheckError::Run {
                executable: self.executable.clone(),
                source,
            })
    }

    /// Why a new daemon could not load the files, if it could not. This is only the first line of the
    /// error, because the others may quote a secret.
    pub async fn load_error(&self) -> Result<Option<String>, CheckError> {
        // Unlike `--check-config`, this fails only for what prevents a start.
        let output = self.run_with("--dump-config").await?;
        let text = String::from_utf8_lossy(&output.stderr);
        let line = text.lines().next().filter(|_| !output.status.success());
        Ok(line.map(|line| {
            line.trim_start_matches("clusterd: ")
                .trim_end_matches(':')
                .to_owned()
        }))
    }

    /// Validates the files by running the executable with `--check-config`.
    pub async fn check(&self) -> Result<(), CheckError> {
        let output = self.run_with("--check-config").await?;
        if output.status.success() {
            Ok(())
        } else {
            let text = String::from_utf8_lossy(&output.stderr);
            let problems = text.trim().trim_start_matches("clusterd: ");
            Err(CheckError::Invalid(problems.to_owned()))
        }
    }

    /// Replaces this process with a new instance; PostgreSQL keeps running under the guard. If
    /// `exec` fails the process exits, because it may have regained root, and the service manager
    /// restarts it.
    pub async fn exec_or_exit(&self) -> ! {
        self.announce().await;
        self.exec_for("")
    }

    fn exec_for(&self, request: &str) -> ! {
        tracing::info!(
            "re-executing clusterd to reload the configuration; PostgreSQL keeps running \
             under the guard"
        );
        let mut command = std::process::Command::new(&self.executable);
        command.args(&self.arguments).env(REQUEST_VARIABLE, request);
        sys::in_place_as_root(&mut command);
        let error = command.exec();
        super::telemetry::print_error(format_args!("could not re-execute: {error}"));
        std::process::exit(74);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_replaced_modified_or_removed_file() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let path = dir.path().join("clusterd.toml");
        std::fs::write(&path, "one").expect("written");
        let missing = dir.path().join("missing");
        let reexec = Reexec::capture(vec![path.clone(), missing], ReloadOutcome::default())
            .expect("executable path");
        assert!(!reexec.files_changed());
        let other = dir.path().join("other");
        std::fs::write(&other, "two").expect("written");
        std::fs::rename(&other, &path).expect("replaced");
        assert!(reexec.files_changed());
        std::fs::remove_file(&path).expect("removed");
        assert!(reexec.files_changed());
    }
}
