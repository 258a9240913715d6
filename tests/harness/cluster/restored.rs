//! Waits for WAL archiving, and restores standalone copies from the cluster's repository.

use std::path::PathBuf;

use anyhow::{Context, Result};

use crate::cluster::host::Host;
use crate::cluster::member::chown_to_postgres;
use crate::wait::wait_until;
use crate::{Cluster, WAIT_TIMEOUT};

/// A standalone restored server, running on the clients' host.
#[derive(Debug)]
pub struct Restored<'a> {
    cluster: &'a Cluster,
    folder: PathBuf,
    /// The output of the restore command.
    pub output: String,
}

impl Cluster {
    /// Restores a copy into the directory `name` and starts it. On failure, the error includes the
    /// command's output and the archive's contents.
    pub fn restore(&self, name: &str, target: &[&str]) -> Result<Restored<'_>> {
        let mut command = self.restore_command(name)?;
        command.args(target);
        let output =
            Host::run(command).with_context(|| format!("in the archive: {:?}", self.archived()))?;
        Ok(self.restored(name, output))
    }

    pub(crate) fn restored_folder(&self, name: &str) -> PathBuf {
        self.folder.join("restored").join(name)
    }

    /// The command that restores and starts the copy `name`.
    pub(crate) fn restore_command(&self, name: &str) -> Result<std::process::Command> {
        let home = self.restored_folder("");
        std::fs::create_dir_all(&home)?;
        chown_to_postgres(&home)?;
        let mut command = self.clients.command_as_postgres(&self.backup_program());
        command.arg("restore").args(self.repository_arguments());
        command.arg("--into").arg(home.join(name));
        command
            .args(["--start", "--bin-dir"])
            .arg(&self.members[0].bin);
        Ok(command)
    }

    /// The copy that [`Self::restore_command`] started.
    pub(crate) fn restored(&self, name: &str, output: String) -> Restored<'_> {
        Restored {
            cluster: self,
            folder: self.restored_folder(name),
            output,
        }
    }

    /// Waits until all WAL written so far is archived. Checking the newest segment suffices,
    /// because PostgreSQL archives in order.
    pub fn wait_archived(&self) -> Result<()> {
        let query_one = |sql: &str| {
            let primary = self.wait_primary(WAIT_TIMEOUT)?;
            let rows = self.sql(primary, sql)?;
            rows.into_iter().next().context("expected one row")
        };
        let segment = query_one(crate::clients::sql::SWITCH_WAL)?;
        // A backup history file is named after the backup's first segment, but may be archived last.
        let archived = format!(
            "SELECT CASE WHEN last_archived_wal LIKE '%.backup' AND NOT EXISTS \
             (SELECT FROM pg_ls_archive_statusdir() WHERE name = '{segment}.ready') \
             THEN '{segment}' ELSE coalesce(last_archived_wal, '') END FROM pg_stat_archiver"
        );
        wait_until("the segment in the repository", WAIT_TIMEOUT, || {
            let newest = query_one(&archived).map_err(|error| error.to_string())?;
            if newest >= segment {
                Ok(())
            } else {
                Err(format!("{newest}, not {segment}"))
            }
        })
    }

    /// Waits until no member holds WAL that only it can archive.
    pub fn wait_delivered(&self) -> Result<()> {
        wait_until("the members to archive their WAL", WAIT_TIMEOUT, || {
            let mut find = std::process::Command::new("find");
            find.args(self.members.iter().map(|member| &member.folder));
            find.args(["-ignore_readdir_race", "-path", "*unarchived/*/0*"]);
            match Host::run(find) {
                Ok(files) if files.trim().is_empty() => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
    }

    /// The names of the archived files, for failure messages.
    pub fn archived(&self) -> Vec<String> {
        let mut listing = std::process::Command::new("find");
        listing.arg(self.repository());
        listing.args(["-path", "*/wal/*", "-type", "d", "-printf", "%f\\n"]);
        let found = Host::run(listing).unwrap_or_default();
        let names = found.lines().filter(|name| name.len() > 8);
        let mut names: Vec<String> = names.map(str::to_owned).collect();
        names.sort();
        names
    }
}

impl Restored<'_> {
    /// Runs SQL on the copy and returns the output lines.
    pub fn sql(&self, sql: &str) -> Result<Vec<String>> {
        self.sql_in("postgres", sql)
    }

    pub(crate) fn sql_in(&self, database: &str, sql: &str) -> Result<Vec<String>> {
        let mut command = self.command("psql");
        // A lock that was held at the target is never released.
        command.env("PGOPTIONS", "-c lock_timeout=30s");
        command.args(["-U", &self.cluster.login().user]);
        command.args(["-X", "-A", "-t", "-c", sql]);
        command.arg(format!("host={} dbname={database}", self.folder.display()));
        Ok(Host::run(command)?.lines().map(str::to_owned).collect())
    }

    /// Stops the copy and removes its directory.
    pub fn remove(self) -> Result<()> {
        self.stop()?;
        std::fs::remove_dir_all(&self.folder).context("remove the copy")
    }

    /// Stops the copy and keeps its directory.
    pub fn stop(&self) -> Result<()> {
        let mut stop = self.command("pg_ctl");
        stop.arg("-D").arg(&self.folder);
        stop.args(["-m", "immediate", "stop"]);
        Host::run(stop).map(drop)
    }

    fn command(&self, program: &str) -> std::process::Command {
        let program = self.cluster.members[0].bin.join(program);
        self.cluster.clients.command_as_postgres(&program)
    }
}
