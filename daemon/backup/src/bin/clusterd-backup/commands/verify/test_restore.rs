//! The `start` and `replay` verification levels: restores a backup and runs PostgreSQL on it up to
//! the target.
//!
//! Unpacking runs `clusterd-backup restore` as a child process, so an aborted verification can kill
//! it and leave nothing that still writes.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use cluster_backup::format::tablespaces::TABLESPACES;
use cluster_backup::restore::target::Route;
use cluster_backup::restore::{self, Target};
use cluster_backup::unpack::tablespaces;
use cluster_backup::verify::report::{Findings, Level, Report};
use cluster_backup::wal::database_copies;
use cluster_host::clock::millis;
use cluster_host::executable;
use tokio::process::Command;
use tokio::time::Instant;

use super::Subject;
use crate::commands::verify::digests;
use crate::commands::verify::digests::TableDigests;
use crate::commands::verify::inspection::{self, Inspection};
use crate::recovery::{self, AtTarget, Prepared};
use crate::tool::{lines, output};

/// The messages of `pg_verifybackup` that are about the backup. Its exit code does not tell.
const WRONG_CONTENT: [&str; 4] = [
    "checksum mismatch",
    "has size",
    "is present in the manifest",
    "WAL parsing failed",
];

/// A test restore.
pub(super) struct TestRestore<'a> {
    pub of: Subject<'a>,
    /// The directory of the PostgreSQL binaries.
    pub bin_dir: &'a Path,
    /// The data directory to create, below the scratch directory.
    pub copy: PathBuf,
}

impl TestRestore<'_> {
    /// Restores the backup, recovers to the target and runs the checks. `report` keeps partial
    /// results if the future is cancelled.
    pub async fn run(&self, report: &mut Report, compared: &mut Option<Findings>) -> Result<()> {
        let (measured, began_unix_ms) = (&mut report.measured, report.began_unix_ms);
        let findings = report.levels.last_mut().context("no level has begun")?;
        recovery::require_startable(self.bin_dir, self.of.backup.major, &self.copy).await?;
        let began = Instant::now();
        let route = self.route().await?;
        let limit = match self.of.digests {
            Some(digests) => digests.at,
            None => route.limit(self.of.repository, false).await?,
        };
        self.unpack(&route).await?;
        let stop = route.stop(self.of.repository, limit, &self.copy).await?;
        if !crate::commands::confined::is_enforced() {
            let unpacked = Some((&*self.copy, cluster_core::Lsn::ZERO));
            route
                .reject_tablespaces(self.of.repository, stop.end, unpacked, |_| true)
                .await?;
        }
        let unpacking = began.elapsed();
        findings
            .checked
            .push(format!("restored in {} ms", millis(unpacking)));
        // Verify the files before recovery changes them.
        self.verify_files(findings).await?;
        self.check_database_copies(findings)?;
        let began = Instant::now();
        let prepared = Prepared::new(&self.copy, &route, stop)?;
        let (source, unlock) = (&self.of.flags.repository, &self.of.flags.unlock);
        let mut recovery = prepared.recovery(&self.copy, source, unlock, AtTarget::Promote)?;
        recovery.parameters.clone_from(&self.of.flags.parameter);
        recovery.parameters.extend(inspection::parameters());
        recovery.run(self.bin_dir, &mut |_| {}).await?;
        let recovered = unpacking + began.elapsed();
        findings.checked.push(format!(
            "started and reached the target in {} ms, at {}",
            millis(began.elapsed()),
            stop.end
        ));
        measured.newest_commit_unix_ms = stop.newest_commit_unix_ms;
        let newest = stop
            .newest_commit_unix_ms
            .filter(|_| *self.of.target == Target::Latest);
        measured.rpo_ms = newest.map(|commit| u64::try_from(began_unix_ms - commit).unwrap_or(0));
        let inspection = Inspection::open(self.bin_dir, &self.copy, &mut recovery).await?;
        measured.rto_ms = Some(millis(recovered + inspection.write().await?));
        report.postgres = Some(inspection.query_text("SHOW server_version").await?);
        if let Some(digests) = self.of.digests {
            *compared = Some(self.compare(&inspection, digests).await);
        }
        if inspection.check_tables(findings).await? {
            findings.mark(
                &self.of.backup.id,
                "pg_amcheck found corruption in the restored database",
            );
        }
        Ok(())
    }

    async fn route(&self) -> Result<Route> {
        let mut request = self.of.flags.restore_of(self.of.target);
        request.database = Some(self.of.backup.database);
        request.backup = Some(&self.of.backup.id);
        if self.of.digests.is_some() {
            // A running standby is on the newest timeline.
            request.target = Target::Latest;
        }
        Ok(restore::route(self.of.repository, request).await?)
    }

    async fn unpack(&self, route: &Route) -> Result<()> {
        let binary = executable::path().context("could not find the clusterd-backup binary")?;
        let mut command = Command::new(binary);
        command.arg("restore");
        let (source, unlock) = (&self.of.flags.repository, &self.of.flags.unlock);
        command.args(crate::repository_arguments(source, unlock)?);
        command.arg("--into").arg(&self.copy);
        command.args(["--backup", &self.of.backup.id, "--no-lease"]);
        if !self.of.backup.builds_on().is_empty() {
            command.arg("--bin-dir").arg(self.bin_dir);
        }
        command.args(["--unpack-only", "--timeline", &route.timeline.0.to_string()]);
        let result = output(&mut command).await?;
        ensure!(
            result.status.success(),
            "restore: {}",
            String::from_utf8_lossy(&result.stderr)
                .trim()
                .trim_start_matches("clusterd-backup: ")
        );
        Ok(())
    }

    async fn verify_files(&self, findings: &mut Findings) -> Result<()> {
        let binary = self.bin_dir.join("pg_verifybackup");
        if !binary.exists() || !self.copy.join("backup_manifest").exists() {
            findings.skipped.push(format!(
                "{} or the copy's backup_manifest is missing: the files were not verified \
                 individually",
                binary.display()
            ));
            return Ok(());
        }
        let began = Instant::now();
        let mut command = Command::new(&binary);
        // The files that a restore adds, changes or removes.
        for changed in [
            "postgresql.auto.conf",
            "standby.signal",
            "recovery.signal",
            tablespaces::MAP,
            TABLESPACES,
        ] {
            command.args(["-i", changed]);
        }
        let result = output(command.arg(&self.copy)).await?;
        if result.status.success() {
            findings.checked.push(format!(
                "pg_verifybackup: each file and the backup's own WAL, in {} ms",
                millis(began.elapsed())
            ))
        } else {
            for line in lines("pg_verifybackup", &result) {
                if WRONG_CONTENT.iter().any(|words| line.contains(words)) {
                    findings.blame(&self.of.backup.id, line);
                } else {
                    findings.problems.push(line);
                }
            }
        }
        Ok(())
    }

    /// Releases up to 0.3.0 did not check this when they took a backup.
    fn check_database_copies(&self, findings: &mut Findings) -> Result<()> {
        let (backup, directory) = (self.of.backup, self.copy.join("pg_wal"));
        if let Err(error) = database_copies::check_directory(&directory, backup.start..backup.end) {
            if !matches!(error, cluster_backup::Error::DatabaseCopied(_)) {
                return Err(error.into());
            }
            findings.problems.push(error.to_string());
            findings.mark(
                &backup.id,
                "it restores a copied or moved database incorrectly",
            );
        }
        Ok(())
    }

    async fn compare(&self, inspection: &Inspection<'_>, digests: &TableDigests) -> Findings {
        let began = Instant::now();
        let mut findings = Findings::new(Level::Replay);
        match digests::of_copy(&inspection.login(), digests.at).await {
            Ok(copy) => {
                findings.problems.extend(digests.differences(&copy));
                if !findings.problems.is_empty() {
                    findings.mark(
                        &self.of.backup.id,
                        "its tables differ from those of a standby",
                    );
                }
            }
            Err(error) => findings
                .problems
                .push(format!("could not count the tables of the copy: {error:#}")),
        }
        findings.checked.push(format!(
            "{}, compared with the standby's at {}",
            digests.summary(),
            digests.at
        ));
        findings.end(began.elapsed())
    }
}
