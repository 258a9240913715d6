//! The `start` and `replay` verification levels: restores a backup and runs PostgreSQL on it up to
//! the target.
//!
//! Unpacking runs `clusterd-backup restore` as a child process, so an aborted verification can kill
//! it and leave nothing that still writes.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use cluster_backup::format::tablespaces::TABLESPACES;
use cluster_backup::restore::target::Route;
use cluster_backup::restore::{self, RestoreRequest, Target};
use cluster_backup::unpack::tablespaces;
use cluster_backup::unpack::tablespaces::TablespaceLayout;
use cluster_backup::verify::report::{Findings, Level, Measurements};
use cluster_backup::{Manifest, Repository};
use cluster_core::model::TimelineId;
use cluster_host::clock::millis;
use cluster_host::executable;
use tokio::process::Command;
use tokio::time::Instant;

use crate::commands::verify::digests;
use crate::commands::verify::digests::TableDigests;
use crate::commands::verify::inspection::{self, Inspection};
use crate::recovery::{self, AtTarget, Prepared};
use crate::tool::{lines, output};
use crate::{IdentityArgs, RepositoryArgs};

/// The messages of `pg_verifybackup` that are about the backup. Its exit code does not tell.
const WRONG_CONTENT: [&str; 4] = [
    "checksum mismatch",
    "has size",
    "is present in the manifest",
    "WAL parsing failed",
];

/// A test restore.
pub struct TestRestore<'a> {
    /// The repository arguments, for child processes.
    pub repository_args: &'a RepositoryArgs,
    pub repository: &'a Repository,
    /// From `--timeline`.
    pub timeline: Option<TimelineId>,
    /// From `--parameter`.
    pub parameters: &'a [(String, String)],
    /// The decryption arguments, for child processes.
    pub unlock: &'a IdentityArgs,
    /// The backup to restore.
    pub backup: &'a Manifest,
    /// The recovery target.
    pub target: &'a Target,
    /// The directory of the PostgreSQL binaries.
    pub bin_dir: &'a Path,
    /// The data directory to create, below the scratch directory.
    pub copy: PathBuf,
    /// The table digests of a running standby. Recovery stops just before their LSN.
    pub digests: Option<&'a TableDigests>,
}

impl TestRestore<'_> {
    /// Restores the backup, recovers to the target and runs the checks. `findings` keeps partial
    /// results if the future is cancelled.
    pub async fn run(
        &self,
        began_unix_ms: i64,
        measured: &mut Measurements,
        postgres: &mut Option<String>,
        findings: &mut Findings,
        compared: &mut Option<Findings>,
    ) -> Result<()> {
        recovery::require_startable(self.bin_dir, self.backup.major, &self.copy).await?;
        let began = Instant::now();
        let route = self.route().await?;
        let limit = match self.digests {
            Some(digests) => digests.at,
            None => route.limit(self.repository, false).await?,
        };
        self.unpack(&route).await?;
        let stop = route.stop(self.repository, limit, &self.copy).await?;
        let unpacking = began.elapsed();
        findings
            .checked
            .push(format!("restored in {} ms", millis(unpacking)));
        // Verify the files before recovery changes them.
        self.verify_files(findings).await?;
        let began = Instant::now();
        let prepared = Prepared::new(&self.copy, &route, stop)?;
        let mut recovery = prepared.recovery(
            &self.copy,
            self.repository_args,
            self.unlock,
            AtTarget::Promote,
        )?;
        recovery.parameters = self.parameters.to_vec();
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
            .filter(|_| *self.target == Target::Latest);
        measured.rpo_ms = newest.map(|commit| u64::try_from(began_unix_ms - commit).unwrap_or(0));
        let inspection = Inspection::open(self.bin_dir, &self.copy, &mut recovery).await?;
        measured.rto_ms = Some(millis(recovered + inspection.write().await?));
        *postgres = Some(inspection.query_text("SHOW server_version").await?);
        if let Some(digests) = self.digests {
            *compared = Some(self.compare(&inspection, digests).await);
        }
        if inspection.check_tables(findings).await? {
            findings.mark(
                &self.backup.id,
                "pg_amcheck found corruption in the restored database",
            );
        }
        Ok(())
    }

    async fn route(&self) -> Result<Route> {
        let request = RestoreRequest {
            // A running standby is on the newest timeline.
            target: self
                .digests
                .map_or_else(|| self.target.clone(), |_| Target::Latest),
            database: Some(self.backup.database),
            backup: Some(&self.backup.id),
            into: &self.copy,
            timeline: self.timeline,
            bin_dir: None,
            tablespace_layout: TablespaceLayout::Standalone,
        };
        Ok(restore::route(self.repository, request).await?)
    }

    async fn unpack(&self, route: &Route) -> Result<()> {
        let binary = executable::path().context("could not find the clusterd-backup binary")?;
        let mut command = Command::new(binary);
        command.arg("restore");
        command.args(crate::repository_arguments(
            self.repository_args,
            self.unlock,
        )?);
        command.arg("--into").arg(&self.copy);
        command.args(["--backup", &self.backup.id, "--no-lease"]);
        if !self.backup.builds_on().is_empty() {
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
                    findings.blame(&self.backup.id, line);
                } else {
                    findings.problems.push(line);
                }
            }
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
                    findings.mark(&self.backup.id, "its tables differ from those of a standby");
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
