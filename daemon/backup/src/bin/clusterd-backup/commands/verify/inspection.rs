//! Checks a copy that has been recovered and promoted: it must accept a write, and its tables must
//! be intact.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use cluster_backup::verify::report::Findings;
use cluster_host::clock::millis;
use tokio::process::Command;
use tokio::time::Instant;

use crate::commands::verify::amcheck::Finding;
use crate::commands::verify::digests;
use crate::recovery::Recovery;
use crate::tool::{LINES, output, require_success};

/// The superuser that is created in the copy, and the one database that users cannot have changed.
const ROLE: &str = "clusterd_verify";
const DATABASE: &str = "template0";

/// The indexes that call functions other than PostgreSQL's own, named as by `pg_amcheck`.
const CUSTOM_INDEXES: &str = "SELECT concat_ws('.', current_database(), nspname, relname) \
    FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE relkind = 'i' AND c.oid IN \
    (SELECT objid FROM pg_depend WHERE classid = 'pg_class'::regclass \
    AND refclassid IN ('pg_proc'::regclass, 'pg_operator'::regclass))";
const DATABASES: &str =
    "SELECT datname::text FROM pg_database WHERE datallowconn AND datconnlimit <> -2";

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
        let mut found = self.amcheck(&binary, &["--heapallindexed"]).await?;
        if !found.is_empty() {
            // Their functions may depend on the application's `search_path`, time zone or libraries.
            let custom = match self.custom_indexes().await {
                // The catalog may be what is corrupt.
                Err(_) if found.iter().any(Finding::is_of_table) => Vec::new(),
                listed => listed?,
            };
            let is_unsure = |it: &mut Finding| custom.iter().any(|name| it.is_of_index(name));
            let unsure: Vec<_> = found.extract_if(.., is_unsure).collect();
            if found.is_empty() {
                found = self.amcheck(&binary, &[]).await?;
            }
            findings.skipped.extend(unsure.iter().map(|it| {
                format!("an index on a user-defined function was not compared with its table: {it}")
            }));
        }
        if found.is_empty() {
            findings.checked.push(format!(
                "pg_amcheck: every table and B-tree index of every database, in {} ms",
                millis(began.elapsed())
            ));
        }
        let shown = found.iter().take(LINES);
        findings
            .problems
            .extend(shown.map(|it| format!("pg_amcheck: {it}")));
        Ok(found.iter().any(Finding::is_corruption))
    }

    async fn amcheck(&self, binary: &Path, options: &[&str]) -> Result<Vec<Finding>> {
        let mut command = Command::new(binary);
        command.args(["--all", "--install-missing", "--verbose", "-w"]);
        command.args(["--maintenance-db", DATABASE, "--exclude-database", DATABASE]);
        command
            .args(["-U", ROLE, "-p", "5432", "-h"])
            .arg(self.copy);
        // These could direct it to another server, or change its sessions.
        for variable in ["PGHOSTADDR", "PGSERVICE", "PGOPTIONS"] {
            command.env_remove(variable);
        }
        Finding::all_in(&output(command.args(options).env("LC_ALL", "C")).await?)
    }

    async fn custom_indexes(&self) -> Result<Vec<String>> {
        let (login, mut names) = (self.login(), Vec::new());
        for database in digests::connect(&login, None)
            .await?
            .query(DATABASES, &[])
            .await?
        {
            let session = digests::connect(&login, Some(database.try_get(0)?)).await?;
            for index in session.query(CUSTOM_INDEXES, &[]).await? {
                names.push(index.try_get(0)?);
            }
        }
        Ok(names)
    }

    pub async fn query_text(&self, sql: &str) -> Result<String> {
        digests::query_value(&digests::connect(&self.login(), None).await?, sql).await
    }
}
