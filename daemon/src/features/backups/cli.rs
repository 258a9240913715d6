//! Runs `clusterd-backup` to verify, prune, audit, mirror and restore. As a separate process, it
//! uses none of the daemon's memory.

use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use cluster_backup::format::generation::ClusterGeneration;
use cluster_backup::mirror::Copied;
use cluster_backup::progress::Progress;
use cluster_backup::retention::reply::{PrunePlan, PruneReply};
use cluster_backup::storage::damage;
use cluster_backup::verify::Report;
use cluster_backup::wal::gaps::AuditReport;
use cluster_core::features::backups::state::run::VerifyLevel;
use cluster_core::features::restore::state::RestoreTarget;
use cluster_core::{
    AuditFindings, BackupOutcome, CataloguedBackup, ClusterState, RecoverySettings, Verification,
};
use cluster_host::clock::now_unix_ms;
use cluster_postgres::datadir::side_copies;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{ChildStderr, Command};

use super::error::BackupError;
use crate::config::MirrorTarget;
use crate::reconcile::local_status::LocalStatus;

/// The directory, beside the scratch directory, for records of damage on their way to the repository.
pub(super) const DAMAGE_SPOOL: &str = "backup-damage";

/// Maximum number of problems kept in the replicated state; the log has all of them.
const PROBLEMS_KEPT: usize = 5;

/// Time beyond `verify_timeout` for a verification to stop its server and remove its copy.
pub(crate) const CLEANUP_GRACE: Duration = Duration::from_secs(600);

/// Timeout for an archive audit, which only lists names, a thousand per request.
pub(super) const AUDIT_LIMIT: Duration = Duration::from_secs(600);

/// Timeout for a prune, which only lists and deletes. An aborted prune leaves the repository
/// consistent, and the next one continues.
const PRUNE_LIMIT: Duration = Duration::from_secs(6 * 3600);

/// Timeout for a mirror run. Copied objects are kept, and the next run continues.
const COPY_LIMIT: Duration = Duration::from_secs(24 * 3600);

/// A run of `clusterd-backup` that produced no reply.
#[derive(Debug, thiserror::Error)]
pub enum CliError {
    #[error("could not run {}: {cause}", binary.display())]
    Spawn {
        binary: PathBuf,
        cause: std::io::Error,
    },
    #[error("could not wait for clusterd-backup: {0}")]
    Wait(std::io::Error),
    #[error("clusterd-backup did not finish within {} s", limit.as_secs())]
    TimedOut { limit: Duration },
    /// Its standard error.
    #[error("{0}")]
    Failed(String),
    #[error("clusterd-backup exited with {0}")]
    Exited(ExitStatus),
    #[error("{}", cluster_host::error_chain(.0))]
    Scratch(cluster_postgres::Error),
}

/// The arguments common to all invocations of `clusterd-backup`.
#[derive(Clone, Debug)]
pub struct BackupCli {
    /// Path of `clusterd-backup`.
    pub binary: PathBuf,
    /// The repository.
    pub repository: String,
    /// Credentials for reading; `None` for a directory or when the host's own role is used.
    pub read_credentials: Option<PathBuf>,
    /// Credentials for deleting.
    pub prune_credentials: Option<PathBuf>,
    /// The private key of an encrypted repository.
    pub identity: Option<PathBuf>,
    /// Directory of the PostgreSQL binaries.
    pub bin_dir: PathBuf,
    /// Connection string for this member's server.
    pub server: String,
    /// Directory reserved for verification restores.
    pub scratch: PathBuf,
    /// The data directory, whose volume may hold the temporary copies.
    pub data_dir: PathBuf,
    /// The flags for this member's jobs and bandwidth limit.
    pub limits: Vec<String>,
}

impl BackupCli {
    /// The system identifier, if this cluster may use the repository, which others may share.
    pub(crate) fn database(&self, status: &LocalStatus) -> Result<u64, BackupError> {
        if status.own.health.backups.has_foreign_repository {
            return Err(cluster_backup::Error::ForeignRepository(self.repository.clone()).into());
        }
        status
            .state
            .system_identifier
            .ok_or(BackupError::NotBootstrapped)
    }

    /// Verifies the latest backup of this database.
    pub async fn verify(&self, database: u64, settings: &RecoverySettings) -> BackupOutcome {
        self.verify_with(database, settings, &["--by", "schedule"])
            .await
    }

    /// Verifies a backup of this database, with additional arguments for `clusterd-backup verify`.
    pub(crate) async fn verify_with(
        &self,
        database: u64,
        settings: &RecoverySettings,
        arguments: &[&str],
    ) -> BackupOutcome {
        match self.verify_report(database, settings, arguments).await {
            Ok(report) => outcome(report),
            Err(error) => BackupOutcome::Failed {
                why: error.to_string(),
            },
        }
    }

    /// Like [`BackupCli::verify_with`], but returns the whole report.
    pub(crate) async fn verify_report(
        &self,
        database: u64,
        settings: &RecoverySettings,
        arguments: &[&str],
    ) -> Result<Report, CliError> {
        side_copies::place(&self.scratch, &self.data_dir)
            .await
            .map_err(CliError::Scratch)?;
        let mut command = self.command("verify", self.read_credentials.as_ref(), database);
        command.args(arguments);
        command.args(["--json", "--clear-scratch", "--while-stdin"]);
        command.args(["--level", settings.verify_level.as_str()]);
        if settings.verify_level == VerifyLevel::Replay {
            command.args(["--against", &self.server]);
        }
        command.arg("--scratch").arg(&self.scratch);
        command.arg("--bin-dir").arg(&self.bin_dir);
        let timeout = format!("{}ms", settings.verify_timeout_ms);
        command.args(["--timeout", &timeout]);
        let limit = Duration::from_millis(settings.verify_timeout_ms).saturating_add(CLEANUP_GRACE);
        run(&mut command, limit).await
    }

    fn prune_command(&self, database: u64, settings: &RecoverySettings) -> Command {
        let mut command = self.command("prune", self.prune_credentials.as_ref(), database);
        command.args(["--keep-window", &format!("{}ms", settings.keep_window_ms)]);
        command.args(["--keep-at-least", &settings.keep_at_least.to_string()]);
        command.arg("--json").kill_on_drop(true);
        command
    }

    /// Returns what [`BackupCli::prune`] would delete.
    pub(crate) async fn plan_prune(
        &self,
        database: u64,
        settings: &RecoverySettings,
    ) -> Result<PrunePlan, CliError> {
        let mut command = self.prune_command(database, settings);
        run(command.args(["--dry-run", "--retry-for=0s"]), AUDIT_LIMIT).await
    }

    /// Deletes this database's backups and WAL that `settings` no longer require.
    pub async fn prune(
        &self,
        database: u64,
        state: &ClusterState,
        settings: &RecoverySettings,
        by: &str,
    ) -> BackupOutcome {
        let mut command = self.prune_command(database, settings);
        if let Some(generation) = ClusterGeneration::of(state) {
            command.arg(format!("--generation={generation}"));
        }
        command.args(["--yes", &format!("--by={by}")]);
        match run::<PruneReply>(&mut command, PRUNE_LIMIT).await {
            Ok(reply) => BackupOutcome::Pruned {
                what: reply.summary(),
            },
            Err(error) => BackupOutcome::Failed {
                why: error.to_string(),
            },
        }
    }

    /// Checks this database's archive for gaps and lists its backups. `archived` is the latest file
    /// reported to the primary as archived.
    ///
    /// # Errors
    /// The audit could not be run.
    pub async fn audit(
        &self,
        database: u64,
        archived: Option<&str>,
    ) -> Result<(AuditFindings, Vec<CataloguedBackup>), CliError> {
        let mut command = self.command("audit", self.read_credentials.as_ref(), database);
        command.arg("--json").kill_on_drop(true);
        if let Some(name) = archived {
            command.args(["--archived", name]);
        }
        let mut report: AuditReport = run(&mut command, AUDIT_LIMIT).await?;
        let backups = std::mem::take(&mut report.catalogue);
        Ok((findings(report), backups))
    }

    /// Copies missing objects to another repository. Nothing is decrypted, so no private key is
    /// needed. If only WAL is new, `after` has the last segment copied and this cluster's ID.
    ///
    /// # Errors
    /// The copy failed.
    pub async fn copy(
        &self,
        database: u64,
        to: &MirrorTarget,
        after: Option<(&str, &str)>,
    ) -> Result<Copied, CliError> {
        let mut command = Command::new(&self.binary);
        command.args(["copy", "--repository", &self.repository]);
        command.args(&self.limits);
        command.args(["--database", &database.to_string(), "--json"]);
        command.args(["--to", &to.repository]).kill_on_drop(true);
        command
            .arg("--state-dir")
            .arg(self.scratch.with_file_name(""));
        command.args(file_flag("--credentials", self.read_credentials.as_ref()));
        command.args(file_flag("--to-credentials", to.credentials.as_ref()));
        if let Some((segment, cluster)) = after {
            command.args(["--wal-after", segment, "--owned-by", cluster]);
        }
        run(&mut command, COPY_LIMIT).await
    }

    /// The directory for standalone restores.
    pub fn sandboxes(&self) -> PathBuf {
        self.scratch.with_file_name("sandbox")
    }

    /// Builds a command that restores the database to `target` with read-only access. `database`
    /// may be `None` if the repository holds only one.
    pub fn restore_command(
        &self,
        subcommand: &str,
        database: Option<u64>,
        target: &RestoreTarget,
        into: &Path,
    ) -> Command {
        let mut command = self.command(subcommand, self.read_credentials.as_ref(), database);
        match target {
            RestoreTarget::Latest => command.arg("--latest"),
            RestoreTarget::Time(at) => command.args(["--to", at]),
            RestoreTarget::Lsn(at) => command.args(["--lsn", &at.to_string()]),
            RestoreTarget::Xid(xid) => command.args(["--xid", &xid.to_string()]),
            RestoreTarget::Name(name) => command.args(["--name", name]),
        };
        command.arg("--into").arg(into);
        command.arg("--bin-dir").arg(&self.bin_dir);
        command.stdin(Stdio::piped());
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    pub(crate) fn command(
        &self,
        subcommand: &str,
        credentials: Option<&PathBuf>,
        database: impl Into<Option<u64>>,
    ) -> Command {
        let mut command = Command::new(&self.binary);
        command.args([subcommand, "--repository", &self.repository]);
        command.env(
            damage::SPOOL_VARIABLE,
            self.scratch.with_file_name(DAMAGE_SPOOL),
        );
        command.args(&self.limits);
        if let Some(database) = database.into() {
            command.args(["--database", &database.to_string()]);
        }
        command.args(file_flag("--credentials", credentials));
        command.args(file_flag("--identity", self.identity.as_ref()));
        command
    }
}

fn file_flag(flag: &str, file: Option<&PathBuf>) -> Vec<PathBuf> {
    file.map_or_else(Vec::new, |file| vec![flag.into(), file.clone()])
}

/// Runs the command and parses its JSON reply. The exit status is not checked, because a
/// verification or an audit that finds problems still replies.
///
/// Standard input stays open meanwhile. If the daemon dies, the pipe closes and a verification
/// removes its copy and exits.
pub(crate) async fn run<T: DeserializeOwned>(
    command: &mut Command,
    limit: Duration,
) -> Result<T, CliError> {
    command.stdin(Stdio::piped());
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().map_err(|cause| CliError::Spawn {
        binary: command.as_std().get_program().into(),
        cause,
    })?;
    let stdin = child.stdin.take();
    let subcommand = command
        .as_std()
        .get_args()
        .next()
        .unwrap_or_default()
        .display()
        .to_string();
    let errors = log_notices(&subcommand, child.stderr.take());
    let ended = futures_util::future::join(child.wait_with_output(), errors);
    let result = tokio::time::timeout(limit, ended).await;
    drop(stdin);
    let (output, errors) = result.map_err(|_| CliError::TimedOut { limit })?;
    let output = output.map_err(CliError::Wait)?;
    serde_json::from_slice(&output.stdout).map_err(|_| match errors.trim() {
        "" => CliError::Exited(output.status),
        message => CliError::Failed(message.to_owned()),
    })
}

/// Logs a child's progress and warnings as they arrive, and returns the rest of its standard error.
async fn log_notices(subcommand: &str, stderr: Option<ChildStderr>) -> String {
    let mut rest = String::new();
    let Some(stderr) = stderr else { return rest };
    let mut lines = BufReader::new(stderr).split(b'\n');
    while let Ok(Some(line)) = lines.next_segment().await {
        let line = String::from_utf8_lossy(&line);
        if let Ok(progress) = serde_json::from_str::<Progress>(&line) {
            tracing::info!(subcommand, %progress, "clusterd-backup is running");
        } else if let Some(warning) = line.strip_prefix("warning: ") {
            tracing::warn!(subcommand, warning, "clusterd-backup reported a problem");
        } else {
            rest.extend([&*line, "\n"]);
        }
    }
    rest
}

fn findings(report: AuditReport) -> AuditFindings {
    let unix_ms = |at: i64| u64::try_from(at).unwrap_or(0);
    AuditFindings {
        at_unix_ms: now_unix_ms(),
        backups: report.backups as u64,
        segments: report.segments as u64,
        first: report
            .first
            .map(|first| (first.backup, unix_ms(first.at_unix_ms))),
        missing: report.missing as u64,
        names: report.names,
        warnings: report
            .marked
            .into_iter()
            .chain(report.damaged)
            .take(PROBLEMS_KEPT)
            .collect(),
        problems: report.problems.into_iter().take(PROBLEMS_KEPT).collect(),
    }
}

/// The part of a verification report that is replicated.
pub(crate) fn outcome(report: Report) -> BackupOutcome {
    BackupOutcome::Verified(Box::new(verification(report)))
}

pub(crate) fn verification(report: Report) -> Verification {
    let problems = report.levels.iter().flat_map(|level| &level.problems);
    let problems: Vec<&String> = report.problems.iter().chain(problems).collect();
    for problem in &problems {
        tracing::warn!(problem, "backup verification found a problem");
    }
    Verification {
        verdict: report.verdict,
        level: report.level,
        bytes: report.measured.bytes,
        rto_ms: report.measured.rto_ms,
        rpo_ms: report.measured.rpo_ms,
        problems: problems.into_iter().take(PROBLEMS_KEPT).cloned().collect(),
        backup: report.backup,
        host: report.host,
        version: report.version,
        postgres: report.postgres,
        by: report.by,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn prune_reply(script: &str) -> Result<PruneReply, CliError> {
        let mut command = Command::new("sh");
        run(command.args(["-c", script]), Duration::from_secs(60)).await
    }

    #[tokio::test]
    async fn a_missing_reply_is_an_error_and_not_an_empty_prune() {
        let reply = prune_reply(r#"echo '{"deleted":[]}'"#).await;
        assert_eq!(reply.expect("a reply").summary(), "nothing to delete");
        let silent = prune_reply("true").await;
        std::assert_matches!(silent, Err(CliError::Exited(_)));
        let failed = prune_reply("echo denied >&2; exit 1").await;
        assert_eq!(failed.expect_err("no reply").to_string(), "denied");
    }
}
