//! Runs the drills that work on a temporary copy: the restore drill and the site drill.
//!
//! `clusterd-backup` makes, checks and removes the copy. It also removes it when its standard input
//! closes, that is, when the drill is dropped or the daemon dies.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use cluster_backup::format::lineage::SegmentSize;
use cluster_backup::format::names::WalName;
use cluster_backup::verify::promotion::PromotedCopy;
use cluster_backup::verify::{Findings, Measurements};
use cluster_core::base::lease::BootTime;
use cluster_core::base::units::show_duration;
use cluster_core::features::backups::state::run::VerifyLevel;
use cluster_core::features::drills::state::{DrillKind, DrillOutcome, DrillResult};
use cluster_core::features::sites::status::SiteLag;
use cluster_core::{ClusterState, Lsn, PostgresStatus, RecoverySettings};
use cluster_host::clock::{millis, now_unix_ms};
use cluster_host::error_chain;
use cluster_postgres::Postgres;
use cluster_postgres::datadir::side_copies;
use tokio::process::Command;
use tokio::sync::watch;

use crate::features::backups::cli::{self, BackupCli, CLEANUP_GRACE, CliError};
use crate::features::backups::error::BackupError;
use crate::features::sites;
use crate::features::sites::tasks::remote::SOURCE_LOSS_DETECTION;
use crate::reconcile::local_status::LocalStatus;

/// The directory for the copies, below the PostgreSQL state directory.
const SCRATCH: &str = "drill";

/// Why a drill failed.
#[derive(Debug, thiserror::Error)]
enum DrillError {
    #[error(transparent)]
    Backup(#[from] BackupError),
    #[error(transparent)]
    Cli(#[from] CliError),
    #[error(transparent)]
    Postgres(#[from] cluster_postgres::Error),
    #[error("a failover drill does not use a copy")]
    WrongKind,
    #[error("this member has no [backup] repository")]
    NoRepository,
    #[error("PostgreSQL on this member is not running as a standby")]
    NotStandby,
    /// The problems that were found in the copy.
    #[error("{0}")]
    Verification(String),
    #[error("the repository lacks WAL segment {0}, which the primary has archived")]
    MissingSegment(String),
    #[error("the copy ends at {end}, but the standby had replayed {replayed}")]
    Incomplete { end: Lsn, replayed: Lsn },
}

/// Runs restore drills and site drills on this member.
#[derive(Clone)]
pub struct CopyDrills {
    /// The local PostgreSQL.
    pub postgres: Postgres,
    /// Path of `clusterd-backup`.
    pub binary: PathBuf,
    /// The cluster's repository, if it has one.
    pub repository: Option<BackupCli>,
    /// The latest status.
    pub status: watch::Receiver<Arc<LocalStatus>>,
    /// This host's boot clock.
    pub clock: fn() -> BootTime,
}

impl CopyDrills {
    /// Runs a restore drill or a site drill. Dropping the future aborts it and removes the copy.
    pub async fn run(&self, kind: DrillKind, state: &ClusterState) -> DrillResult {
        let result = match kind {
            DrillKind::Restore => self.restore(state).await,
            DrillKind::Site => self.promote_copy(state).await,
            DrillKind::Failover => Err(DrillError::WrongKind),
        };
        self.remove_leftovers().await;
        result.unwrap_or_else(|error| DrillResult::failed(error_chain(&error)))
    }

    /// Removes the copies of drills whose process was killed. Must not run during a drill.
    pub async fn remove_leftovers(&self) {
        let Ok(mut copies) = tokio::fs::read_dir(self.postgres.state_dir().join(SCRATCH)).await
        else {
            return;
        };
        if let Ok(None) = copies.next_entry().await {
            return;
        }
        let mut command = self.command("clear");
        if let Err(error) = cli::run::<()>(command.kill_on_drop(true), CLEANUP_GRACE).await {
            tracing::warn!(%error, "could not remove the copy of an earlier drill");
        }
    }

    async fn restore(&self, state: &ClusterState) -> Result<DrillResult, DrillError> {
        let repository = self.repository.as_ref().ok_or(DrillError::NoRepository)?;
        let status = Arc::clone(&self.status.borrow());
        let database = repository.database(&status)?;
        let rpo_ms = recoverable_unix_ms(&status).and_then(age_ms);
        let settings = RecoverySettings {
            verify_level: VerifyLevel::Start,
            ..state.settings.recovery.clone()
        };
        let repository = BackupCli {
            scratch: self.postgres.state_dir().join(SCRATCH),
            ..repository.clone()
        };
        let report = repository
            .verify_report(database, &settings, &["--by", "drill"])
            .await?;
        if let Some(problems) = cli::outcome(report.clone()).failure() {
            return Err(DrillError::Verification(problems));
        }
        if let Some(segment) = status.newest_archived()
            && ends_before(&report.measured, segment)
        {
            return Err(DrillError::MissingSegment(segment.to_owned()));
        }
        let backup = report.backup.as_deref().unwrap_or_default();
        let mut detail = vec![format!(
            "backup {backup} and the archived WAL were restored, and the copy accepted a write"
        )];
        // A new primary needs a few seconds for its first measurement.
        let rpo_ms = rpo_ms.or_else(|| recoverable_unix_ms(&self.status.borrow()).and_then(age_ms));
        if rpo_ms.is_none() {
            detail.push("the RPO is unknown: no primary reports its archiving progress".to_owned());
        }
        detail.extend(report.levels.iter().flat_map(skipped_checks));
        Ok(DrillResult {
            outcome: DrillOutcome::Passed,
            detail: detail.join("; "),
            rto_ms: report.measured.rto_ms,
            rpo_ms,
        })
    }

    async fn promote_copy(&self, state: &ClusterState) -> Result<DrillResult, DrillError> {
        self.postgres.sessions().wait_for_new_tablespaces().await?;
        let status = Arc::clone(&self.status.borrow());
        let PostgresStatus::Standby(standby) = &status.own.postgres else {
            return Err(DrillError::NotStandby);
        };
        let lag_ms = match sites::status::of(&status, (self.clock)()).lag {
            Some(SiteLag::Known(lag)) => Some(lag.ms),
            _ => None,
        };
        let (rpo_ms, rpo_basis) = site_rpo(lag_ms, standby.replayed_at_unix_ms.and_then(age_ms));
        let limit = Duration::from_millis(state.settings.recovery.verify_timeout_ms);
        let scratch = self.postgres.state_dir().join(SCRATCH);
        let placed = side_copies::place(&scratch, &self.postgres.options().data_dir).await;
        placed.map_err(CliError::Scratch)?;
        let mut command = self.promote_command(limit);
        let copy: PromotedCopy =
            cli::run(&mut command, limit.saturating_add(CLEANUP_GRACE)).await?;
        if let Some(problem) = copy.findings.problems.first() {
            return Err(DrillError::Verification(problem.clone()));
        }
        let (end, replayed) = (copy.end, standby.replayed);
        if end < replayed {
            return Err(DrillError::Incomplete { end, replayed });
        }
        let mut detail = vec![
            format!("an isolated copy was promoted at {end} and accepted a write"),
            format!(
                "the RTO is {} for the promotion and {} to detect the loss of the source",
                show_duration(Duration::from_millis(copy.promotion_ms)),
                show_duration(SOURCE_LOSS_DETECTION)
            ),
            rpo_basis.to_owned(),
        ];
        detail.extend(skipped_checks(&copy.findings));
        Ok(DrillResult {
            outcome: DrillOutcome::Passed,
            detail: detail.join("; "),
            rto_ms: Some(copy.promotion_ms + millis(SOURCE_LOSS_DETECTION)),
            rpo_ms,
        })
    }

    fn promote_command(&self, limit: Duration) -> Command {
        let options = self.postgres.options();
        let server = format!(
            "host='{}' port={} user='{}' application_name='backup~{}'",
            options.socket_dir.display(),
            options.port,
            options.superuser,
            options.member
        );
        let mut command = self.command("promote");
        command.arg("--data-dir").arg(&options.data_dir);
        command.arg("--server").arg(server);
        command.arg(format!("--timeout={}ms", millis(limit)));
        command
    }

    fn command(&self, subcommand: &str) -> Command {
        let mut command = Command::new(&self.binary);
        command.args(["drill", subcommand]);
        command
            .arg("--scratch")
            .arg(self.postgres.state_dir().join(SCRATCH));
        command.arg("--bin-dir");
        command.arg(self.postgres.bin_dir());
        command
    }
}

/// The time before which every commit is in the repository, as the primary reports it.
fn recoverable_unix_ms(status: &LocalStatus) -> Option<u64> {
    let holder = &status.state.granted()?.holder;
    let report = if *holder == status.me {
        &status.own
    } else {
        &status.reports.get(holder)?.report
    };
    report.health.backups.archive.as_ref()?.recoverable_unix_ms
}

/// `None` for a time in the future, which only shows that the clocks differ.
fn age_ms(unix_ms: u64) -> Option<u64> {
    now_unix_ms().checked_sub(unix_ms)
}

/// The RPO of a passive site, and what it is based on.
fn site_rpo(lag_ms: Option<u64>, commit_age_ms: Option<u64>) -> (Option<u64>, &'static str) {
    match (lag_ms, commit_age_ms) {
        (Some(_), _) => (lag_ms, "the RPO is the lag of the site"),
        (None, Some(_)) => (
            commit_age_ms,
            "the lag is unknown, so the RPO is the age of the last replayed commit",
        ),
        (None, None) => (None, "the lag and the RPO are unknown"),
    }
}

/// Whether the restored WAL stops short of this archived file. A gap is found by the verification,
/// but the loss of the newest segments leaves none.
fn ends_before(restored: &Measurements, archived: &str) -> bool {
    let begin = || {
        let name = WalName::parse(archived).ok().filter(WalName::is_segment)?;
        let size = SegmentSize::new(restored.segment_bytes?)?;
        Some(size.begin(size.segment(&name)?.number))
    };
    matches!((restored.last, begin()), (Some(last), Some(begin)) if last <= begin)
}

fn skipped_checks(findings: &Findings) -> impl Iterator<Item = String> {
    findings.skipped.iter().cloned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_lag_is_never_an_rpo_of_zero() {
        assert_eq!(site_rpo(Some(0), Some(900)).0, Some(0));
        assert_eq!(site_rpo(None, Some(900)).0, Some(900));
        assert_eq!(site_rpo(None, None).0, None);
        assert_eq!(age_ms(u64::MAX), None);
    }

    #[test]
    fn the_loss_of_the_newest_archived_segment_is_detected() {
        let restored = Measurements {
            segment_bytes: Some(16 << 20),
            last: Some(Lsn(5 * (16 << 20))),
            ..Measurements::default()
        };
        assert!(!ends_before(&restored, "000000010000000000000004"));
        assert!(ends_before(&restored, "000000010000000000000005"));
        assert!(!ends_before(&restored, "00000002.history"));
    }
}
