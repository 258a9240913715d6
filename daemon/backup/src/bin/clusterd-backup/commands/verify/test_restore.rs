//! The `start` and `replay` verification levels: restores a backup and runs PostgreSQL on it up to
//! the target.
//!
//! Unpacking runs `clusterd-backup restore` as a child process, so an aborted verification can kill
//! it and leave nothing that still writes.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster_backup::format::tablespaces::TABLESPACES;
use cluster_backup::restore::target::Route;
use cluster_backup::restore::{self, RestoreRequest, Target};
use cluster_backup::unpack::tablespaces;
use cluster_backup::unpack::tablespaces::TablespaceLayout;
use cluster_backup::verify::report::{Findings, Level, Measurements, millis};
use cluster_backup::{Manifest, Repository};
use cluster_core::model::TimelineId;
use tokio::process::Command;
use tokio::time::Instant;

use crate::commands::verify::digests;
use crate::commands::verify::digests::TableDigests;
use crate::recovery::{self, AtTarget, Prepared, Recovery};
use crate::tool::{lines, output};
use crate::{IdentityArgs, RepositoryArgs};

/// The superuser that is created in the copy, and the one database that users cannot have changed.
const ROLE: &str = "clusterd_verify";
const DATABASE: &str = "template0";

/// Keeps background work and users' event triggers from running in the copy.
const PARAMETERS: [(&str, &str); 3] = [
    ("autovacuum", "off"),
    ("session_replication_role", "replica"),
    ("search_path", "pg_catalog"),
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
        recovery
            .parameters
            .extend(PARAMETERS.map(|(name, value)| (name.to_owned(), value.to_owned())));
        recovery.run(self.bin_dir, &mut |_| {}).await?;
        measured.rto_ms = Some(millis(unpacking + began.elapsed()));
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
        self.open(&mut recovery).await?;
        *postgres = Some(self.query_text("SHOW server_version").await?);
        if let Some(digests) = self.digests {
            *compared = Some(self.compare(digests).await);
        }
        self.check_tables(findings).await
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
        let binary =
            std::env::current_exe().context("could not find the clusterd-backup binary")?;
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
            findings.problems.extend(lines("pg_verifybackup", &result))
        }
        Ok(())
    }

    /// Restarts the copy without network access, with a new superuser and without role and database
    /// settings.
    async fn open(&self, recovery: &mut Recovery) -> Result<()> {
        recovery.disconnect(self.bin_dir).await?;
        let script = self.copy.join("clusterd-verify.sql");
        let statements = format!(
            "DELETE FROM pg_db_role_setting\nCREATE ROLE {ROLE} SUPERUSER LOGIN\n\
             ALTER DATABASE {DATABASE} ALLOW_CONNECTIONS true\n"
        );
        std::fs::write(&script, statements)?;
        let mut command = recovery.postgres(self.bin_dir, Some("--single"))?;
        command.args(["-c", "exit_on_error=on", DATABASE]);
        let result = command
            .stdin(std::fs::File::open(script)?)
            .kill_on_drop(true)
            .output()
            .await?;
        ensure!(
            result.status.success(),
            "{}",
            lines("postgres --single", &result).join("; ")
        );
        recovery.run(self.bin_dir, &mut |_| {}).await?;
        digests::roll_back_prepared(&self.login()).await
    }

    fn login(&self) -> tokio_postgres::Config {
        let mut config = tokio_postgres::Config::new();
        config
            .host_path(&self.copy)
            .port(5432)
            .user(ROLE)
            .dbname(DATABASE);
        config
    }

    async fn compare(&self, digests: &TableDigests) -> Findings {
        let began = Instant::now();
        let mut findings = Findings::new(Level::Replay);
        match digests::of_copy(&self.login(), digests.at).await {
            Ok(copy) => findings.problems.extend(digests.differences(&copy)),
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

    async fn check_tables(&self, findings: &mut Findings) -> Result<()> {
        let binary = self.bin_dir.join("pg_amcheck");
        if !binary.exists() {
            findings.skipped.push(format!(
                "{} is missing: tables and indexes were not checked",
                binary.display()
            ));
            return Ok(());
        }
        let has = "SELECT count(*)::text FROM pg_available_extensions WHERE name = 'amcheck'";
        if self.query_text(has).await? != "1" {
            findings.skipped.push(
                "the amcheck extension is not installed: tables and indexes were not checked"
                    .to_owned(),
            );
            return Ok(());
        }
        let began = Instant::now();
        let mut command = Command::new(&binary);
        command.args(["--all", "--install-missing", "--heapallindexed", "-w"]);
        command.args(["--maintenance-db", DATABASE, "--exclude-database", DATABASE]);
        command
            .args(["-U", ROLE, "-p", "5432", "-h"])
            .arg(&self.copy);
        // These could direct it to another server, or change its sessions.
        for variable in ["PGHOSTADDR", "PGSERVICE", "PGOPTIONS"] {
            command.env_remove(variable);
        }
        let result = output(&mut command).await?;
        if result.status.success() {
            findings.checked.push(format!(
                "pg_amcheck: every table and B-tree index of every database, in {} ms",
                millis(began.elapsed())
            ))
        } else {
            findings.problems.extend(lines("pg_amcheck", &result))
        }
        Ok(())
    }

    async fn query_text(&self, sql: &str) -> Result<String> {
        digests::query_value(&digests::connect(&self.login(), None).await?, sql).await
    }
}

/// Stops the server of a copy and removes the copy.
pub async fn clear(bin_dir: &Path, copy: &Path) -> Result<()> {
    /// A killed process may keep writing briefly.
    const MAX_ATTEMPTS: u32 = 50;
    recovery::stop(bin_dir, copy, "immediate").await?;
    let mut last = Ok(());
    for _ in 0..MAX_ATTEMPTS {
        last = match std::fs::remove_dir_all(copy) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
            other => other,
        };
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    last.with_context(|| format!("could not remove the restored copy in {}", copy.display()))
}
