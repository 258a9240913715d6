//! What a handoff needs from the repositories: the end of the upstream archive, and a verified
//! backup of the new primary.

use std::time::Duration;

use cluster_backup::take::messages::Stored;
use cluster_backup::take::policy::RequestedBackupType;
use cluster_core::features::backups::state::run::VerifyLevel;
use cluster_core::features::sites::state::SurvivingWal;
use cluster_core::{BackupOutcome, RecoverySettings, WalEnd};
use tokio::time::Instant;

use crate::features::backups::cli::{BackupCli, CliError, run};
use crate::features::backups::error::BackupError;
use crate::features::backups::jobs::base_backup::Backups;

/// The actor recorded in the backup and its verification.
const ACTOR: &str = "handoff";
/// How long to wait for another backup of this member to end, and how often to check.
const BUSY_TIMEOUT: Duration = Duration::from_secs(12 * 3600);
const BUSY_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Why the site is still unprotected.
#[derive(Debug, thiserror::Error)]
pub enum ProtectionError {
    /// The backup failed.
    #[error("could not take a backup")]
    Backup(#[from] BackupError),
    /// The test restore failed.
    #[error("could not verify backup {id}: {cause}")]
    Verification {
        /// The backup.
        id: String,
        /// The problems found.
        cause: String,
    },
}

impl BackupCli {
    /// How far a standby at `from` can replay this repository's archive. `None` if the archive ends
    /// before `from`. With `is_streamed`, partial segments count.
    ///
    /// # Errors
    /// The archive could not be read within `limit`, or does not continue the standby's history.
    pub async fn replayable(
        &self,
        database: u64,
        major: u32,
        from: WalEnd,
        limit: Duration,
    ) -> Result<Option<SurvivingWal>, CliError> {
        let mut command = self.command("replayable", self.read_credentials.as_ref(), database);
        command.args(["--major", &major.to_string()]);
        command.args(["--timeline", &from.timeline.0.to_string()]);
        command.args(["--from", &from.lsn.to_string()]);
        command.arg("--streamed");
        run(command.kill_on_drop(true), limit).await
    }
}

/// Takes and verifies the first backup of a promoted site.
#[derive(Clone)]
pub struct Protector {
    /// Takes backups.
    pub backups: Backups,
    /// Verifies backups.
    pub cli: BackupCli,
}

impl Protector {
    /// Verifies a backup and the archive after it by a test restore, and returns the restore time
    /// in milliseconds.
    ///
    /// # Errors
    /// The test restore failed.
    pub async fn verify(
        &self,
        stored: Stored,
        settings: &RecoverySettings,
    ) -> Result<Option<u64>, ProtectionError> {
        let (id, database) = (stored.entry.id, stored.database);
        let settings = RecoverySettings {
            verify_level: VerifyLevel::Start,
            ..settings.clone()
        };
        // A scheduled verification may run at the same time, and clears its own directory.
        let cli = BackupCli {
            scratch: self.cli.scratch.with_file_name("handoff"),
            ..self.cli.clone()
        };
        let arguments = ["--by", ACTOR, "--backup", id.as_str()];
        let outcome = cli.verify_with(database, &settings, &arguments).await;
        match (outcome.failure(), outcome) {
            (Some(cause), _) => Err(ProtectionError::Verification { id, cause }),
            (None, BackupOutcome::Verified(verification)) => Ok(verification.rto_ms),
            (None, _) => Ok(None),
        }
    }

    /// Takes a full backup, after any other that this member is taking.
    ///
    /// # Errors
    /// The backup failed.
    pub async fn full_backup(&self) -> Result<Stored, ProtectionError> {
        let deadline = Instant::now() + BUSY_TIMEOUT;
        loop {
            match self.backups.create(ACTOR, RequestedBackupType::Full).await {
                Err(BackupError::Busy(_)) if Instant::now() < deadline => {}
                result => return Ok(result?),
            }
            tokio::time::sleep(BUSY_RETRY_DELAY).await;
        }
    }
}
