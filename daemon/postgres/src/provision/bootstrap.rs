//! Custom bootstrap: a command or a restore instead of initdb, and SQL files and a hook that run
//! before clients connect.
//!
//! Pending post-bootstrap steps are recorded as a comment on the replication role. The comment is
//! replicated, so a member that is promoted midway sees it and runs the steps again from the start.

use std::io::{Seek, SeekFrom};

use cluster_backup::format::restore_messages::{RestoreMessage, RestoreProgress};

use crate::conf::conninfo::{quote_identifier, quote_literal};
use crate::datadir::restore::remove_restore_artifacts;
use crate::datadir::slot::DataDirSlot;
use crate::datadir::tablespaces;
use crate::marker::Marker;
use crate::{Error, Postgres, Roles, StateDir, Tools, durable_file, limits};

/// The role comment while post-bootstrap steps are pending. It is stored in the database and
/// compared, so it must not change.
const PENDING: &str = "clusterd: what [bootstrap] asks for has not been done to its end";
/// A file in the state directory: this member created the data, and the post-bootstrap steps have
/// not finished.
const CREATED_MARKER: &str = "first-data-made";
/// The name of the restore in messages, and of its log.
const RESTORE: &str = "bootstrap.restore";
/// Enough of the end of that log for its last line.
const LOG_TAIL_BYTES: u64 = 1024;

impl StateDir {
    /// The progress that a running `bootstrap.restore` reported last.
    pub fn bootstrap_progress(&self) -> Option<RestoreProgress> {
        let mut log = std::fs::File::open(self.join(&format!("{RESTORE}.log"))).ok()?;
        let start = log.metadata().ok()?.len().saturating_sub(LOG_TAIL_BYTES);
        log.seek(SeekFrom::Start(start)).ok()?;
        let tail = std::io::read_to_string(log).ok()?;
        match serde_json::from_str(tail.lines().next_back()?).ok()? {
            RestoreMessage::Progress(progress) => Some(progress),
            _ => None,
        }
    }
}

impl Postgres {
    /// Runs `bootstrap.command` to fill the empty data directory. The arguments are Patroni's:
    /// `--scope=CLUSTER --datadir=PATH`, and `--waldir=PATH` if a WAL directory is configured.
    pub(crate) async fn bootstrap_by_command(&self) -> Result<(), Error> {
        let options = self.options();
        let bootstrap = &options.bootstrap;
        let mut arguments = vec![
            format!("--scope={}", bootstrap.cluster),
            format!("--datadir={}", options.data_dir.display()),
        ];
        if let Some(wal_dir) = &options.wal_dir {
            arguments.push(format!("--waldir={}", wal_dir.display()));
        }
        self.tools()
            .run_bootstrap_command("bootstrap.command", &bootstrap.command, arguments)
            .await?;
        let unusable = |why: String| {
            Error::unusable(format!(
                "bootstrap.command created an invalid data directory: {why}"
            ))
        };
        if let Some(why) = self.data().unsuitability()? {
            return Err(unusable(why));
        }
        if let Some(wal_dir) = &options.wal_dir
            && std::fs::canonicalize(self.wal().path()).ok() != std::fs::canonicalize(wal_dir).ok()
        {
            let why = format!("pg_wal is not a symbolic link to {}", wal_dir.display());
            return Err(unusable(why));
        }
        // It would let the server leave recovery without our promotion.
        durable_file::remove(&self.data().join("recovery.signal"))?;
        let control = self.control().read().await;
        control
            .map(drop)
            .map_err(|error| unusable(error.to_string()))
    }

    /// Whether the configured restore was interrupted. The marker holds its command while it runs.
    pub(crate) fn resumes_bootstrap_restore(&self) -> Result<bool, Error> {
        let command = self.options().bootstrap.restore.join(" ");
        Ok(!command.is_empty() && self.state_dir().read(Marker::Initdb.file())? == Some(command))
    }

    /// Creates the data from a backup and archived WAL, up to a recovery target. Any later start
    /// ends recovery at that target, and the values that the old cluster recorded are preserved.
    pub(crate) async fn bootstrap_from_backup(&self) -> Result<(), Error> {
        let options = self.options();
        let mut arguments = vec![
            "--into".to_owned(),
            options.data_dir.display().to_string(),
            "--bin-dir".to_owned(),
            options.bin_dir.display().to_string(),
        ];
        arguments.extend(self.data().restored_arguments());
        let command = &options.bootstrap.restore;
        self.state_dir()
            .set_marker(Marker::Initdb, &command.join(" "))?;
        self.tools()
            .run_bootstrap_command(RESTORE, command, arguments)
            .await?;
        self.state_dir().set_marker(Marker::Initdb, "")?;
        remove_restore_artifacts(&options.data_dir)?;
        tablespaces::move_all(&options.data_dir, Some(DataDirSlot::Restored), None)?;
        match &options.wal_dir {
            Some(wal_dir) => self.data().move_wal_out(&options.data_dir, wal_dir),
            None => Ok(()),
        }
    }

    /// Records that post-bootstrap steps are due. Called when the data is complete, before its
    /// first start.
    pub(crate) fn mark_bootstrapped(&self) -> Result<(), Error> {
        if !self.options().bootstrap.has_steps() {
            return Ok(());
        }
        self.state_dir().write(CREATED_MARKER, b"")
    }

    /// Whether post-bootstrap steps from `[bootstrap]` are still pending.
    pub async fn has_pending_bootstrap_steps(&self) -> Result<bool, Error> {
        if !self.options().bootstrap.has_steps() {
            return Ok(false);
        }
        let statement = "SELECT 1 FROM pg_authid WHERE rolname = $1 \
                         AND shobj_description(oid, 'pg_authid') = $2";
        let role = &self.options().replication.name;
        let found = self
            .sessions()
            .query(limits::STATEMENT, statement, &[role, &PENDING])
            .await?;
        Ok(!found.is_empty())
    }

    /// Runs the SQL files and the hook of `[bootstrap]` on the primary, before clients connect.
    /// After an interruption, all steps run again.
    pub async fn run_post_bootstrap_steps(&self) -> Result<(), Error> {
        if !self.has_pending_bootstrap_steps().await? {
            return Ok(());
        }
        let options = self.options();
        let bootstrap = &options.bootstrap;
        let socket = options.socket_dir.display().to_string();
        let port = options.port.to_string();
        for file in &bootstrap.post_sql {
            let file = file.display().to_string();
            tracing::info!(file, "running post-bootstrap SQL file");
            let psql_args = [
                "-X",
                "-q",
                "-w",
                "-v",
                "ON_ERROR_STOP=1",
                "-h",
                &socket,
                "-p",
                &port,
                "-U",
                &options.superuser,
                "-d",
                "postgres",
                "-f",
                &file,
            ];
            let arguments = psql_args.map(str::to_owned).to_vec();
            self.tools()
                .run("psql", arguments, Some(bootstrap.time_limit))
                .await?;
        }
        if !bootstrap.post_command.is_empty() {
            let conninfo = format!(
                "host={socket} port={port} user={} dbname=postgres",
                options.superuser
            );
            tracing::info!(
                program = bootstrap.post_command[0],
                "running bootstrap.post_command"
            );
            self.tools()
                .run_bootstrap_command(
                    "bootstrap.post_command",
                    &bootstrap.post_command,
                    vec![conninfo],
                )
                .await?;
        }
        let session = self.sessions().shared().await?;
        let limit = limits::STATEMENT;
        session
            .batch(limit, &self.roles().role_comment_sql("NULL"))
            .await?;
        durable_file::remove(&self.state_dir().join(CREATED_MARKER))
    }
}

impl Roles {
    /// The SQL that sets the [`PENDING`] comment if this member created the data; otherwise empty.
    pub(crate) fn mark_steps_pending_sql(&self) -> Result<String, Error> {
        if self.state_dir.read(CREATED_MARKER)?.is_none() {
            return Ok(String::new());
        }
        Ok(self.role_comment_sql(&quote_literal(PENDING)))
    }

    fn role_comment_sql(&self, text: &str) -> String {
        let role = quote_identifier(&self.options.replication.name);
        format!("COMMENT ON ROLE {role} IS {text};")
    }
}

impl Tools {
    /// Runs a configured command with `extra_args` appended.
    async fn run_bootstrap_command(
        &self,
        key: &str,
        command: &[String],
        extra_args: Vec<String>,
    ) -> Result<(), Error> {
        let Some((program, arguments)) = command.split_first() else {
            return Ok(());
        };
        let arguments = arguments.iter().cloned().chain(extra_args).collect();
        // A restore takes as long as its size requires, and fails by itself if the store stalls.
        let limit = (key != RESTORE).then_some(self.options.bootstrap.time_limit);
        self.run_program(key, program.into(), arguments, limit)
            .await
            .map(drop)
    }
}
