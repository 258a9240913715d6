//! Checks a copy that has been recovered and promoted: it must accept a write, and its tables must
//! be intact.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use cluster_backup::verify::report::Findings;
use cluster_host::clock::millis;
use tokio::process::Command;
use tokio::time::Instant;

use crate::commands::verify::digests;
use crate::recovery::Recovery;
use crate::tool::{lines, output, require_success};

/// The superuser that is created in the copy, and the one database that users cannot have changed.
const ROLE: &str = "clusterd_verify";
const DATABASE: &str = "template0";

/// `pg_amcheck` exits with 2 for corruption, but also after these errors of the verifying host.
const HOST_FAULTS: [&str; 6] = [
    "could not access file",
    "could not load library",
    "could not write",
    "out of memory",
    "server closed the connection",
    "terminating connection",
];

const WRITE: &str =
    "CREATE SCHEMA clusterd_verify; CREATE TABLE clusterd_verify.probe AS SELECT 1 AS written";

/// Server parameters that keep background work and users' event triggers from running in a copy.
pub fn parameters() -> [(String, String); 3] {
    [
        ("autovacuum", "off"),
        ("session_replication_role", "replica"),
        ("search_path", "pg_catalog"),
    ]
    .map(|(name, value)| (name.to_owned(), value.to_owned()))
}

/// A running copy to which this process can log in.
pub struct Inspection<'a> {
    bin_dir: &'a Path,
    copy: &'a Path,
}

impl<'a> Inspection<'a> {
    /// Restarts the copy without network access, with a new superuser and without role and database
    /// settings.
    pub async fn open(bin_dir: &'a Path, copy: &'a Path, recovery: &mut Recovery) -> Result<Self> {
        recovery.disconnect(bin_dir).await?;
        let script = copy.join("clusterd-verify.sql");
        let statements = format!(
            "DELETE FROM pg_db_role_setting\nCREATE ROLE {ROLE} SUPERUSER LOGIN\n\
             ALTER DATABASE {DATABASE} ALLOW_CONNECTIONS true\n"
        );
        std::fs::write(&script, statements)?;
        let mut command = recovery.postgres(bin_dir, Some("--single"))?;
        command.args(["-c", "exit_on_error=on", DATABASE]);
        let result = command
            .stdin(std::fs::File::open(script)?)
            .kill_on_drop(true)
            .output()
            .await?;
        require_success("postgres --single", &result)?;
        recovery.run(bin_dir, &mut |_| {}).await?;
        let inspection = Inspection { bin_dir, copy };
        digests::roll_back_prepared(&inspection.login()).await?;
        Ok(inspection)
    }

    pub fn login(&self) -> tokio_postgres::Config {
        let mut config = tokio_postgres::Config::new();
        config
            .host_path(self.copy)
            .port(5432)
            .user(ROLE)
            .dbname(DATABASE);
        config
    }

    /// Commits a write, and returns how long that took.
    pub async fn write(&self) -> Result<Duration> {
        let began = Instant::now();
        let session = digests::connect(&self.login(), None).await?;
        let written = session.batch_execute(WRITE).await;
        written.context("the copy does not accept writes")?;
        Ok(began.elapsed())
    }

    /// Checks every table and B-tree index. Returns whether it found corruption.
    pub async fn check_tables(&self, findings: &mut Findings) -> Result<bool> {
        let binary = self.bin_dir.join("pg_amcheck");
        if !binary.exists() {
            findings.skipped.push(format!(
                "{} is missing: tables and indexes were not checked",
                binary.display()
            ));
            return Ok(false);
        }
        let has = "SELECT count(*)::text FROM pg_available_extensions WHERE name = 'amcheck'";
        if self.query_text(has).await? != "1" {
            findings.skipped.push(
                "the amcheck extension is not installed: tables and indexes were not checked"
                    .to_owned(),
            );
            return Ok(false);
        }
        let began = Instant::now();
        let mut command = Command::new(&binary);
        command.args(["--all", "--install-missing", "--heapallindexed", "-w"]);
        command.args(["--maintenance-db", DATABASE, "--exclude-database", DATABASE]);
        command
            .args(["-U", ROLE, "-p", "5432", "-h"])
            .arg(self.copy);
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
        let printed = String::from_utf8_lossy(&result.stdout);
        Ok(result.status.code() == Some(2)
            && !HOST_FAULTS.iter().any(|words| printed.contains(words)))
    }

    pub async fn query_text(&self, sql: &str) -> Result<String> {
        digests::query_value(&digests::connect(&self.login(), None).await?, sql).await
    }
}
