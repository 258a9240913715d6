//! Restores reach their target exactly, or fail with the reason.

mod archiver;
mod backlog;
mod campaign;
mod differential;
mod disaster;
mod first_backup;
mod forced_failover;
pub mod in_place;
mod isolation;
mod real_hosts;
mod repository;
mod side_copies;
mod tables;
mod targets;

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use cluster_tests::cluster::host::Host;
use cluster_tests::cluster::member::chown_to_postgres;
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, wait_until};

const ROWS: &str = "SELECT coalesce(string_agg(n::text, ',' ORDER BY n), '') FROM kept";

/// A cluster with the table `kept`.
struct Site(Cluster);

impl Site {
    fn start(wanted: ClusterBuilder) -> Result<Site> {
        let site = Site(wanted.start()?);
        site.sql("CREATE TABLE kept (n int)")?;
        Ok(site)
    }

    /// One member with a repository and a backup.
    fn backed_up(wanted: ClusterBuilder) -> Result<Site> {
        let site = Site::start(wanted.members(1, 0).repository())?;
        site.0.ctl(&["backup", "create"])?;
        Ok(site)
    }

    /// The last value that the statements return on the primary.
    fn sql(&self, sql: &str) -> Result<String> {
        Ok(self
            .0
            .sql(self.0.wait_primary(WAIT_TIMEOUT)?, sql)?
            .pop()
            .unwrap_or_default())
    }

    /// Commits a row, and returns a time after it.
    fn insert(&self, n: u32) -> Result<String> {
        self.sql(&format!("INSERT INTO kept VALUES ({n})"))?;
        self.sql("SELECT now()")
    }

    /// How the first member is reached over TCP.
    fn own_conninfo(&self) -> String {
        let (login, host) = (self.0.login(), &self.0.members[0].host.address);
        format!(
            "host={host} user={} password={} dbname={}",
            login.user, login.password, login.database
        )
    }

    fn wait_true(&self, sql: &str) -> Result<()> {
        wait_until(sql, WAIT_TIMEOUT, || match self.sql(sql) {
            Ok(value) if value == "t" => Ok(()),
            other => Err(format!("{other:?}")),
        })
    }

    /// Queries a copy that is restored to `target`.
    fn restored(&self, target: &[&str], sql: &str) -> Result<String> {
        let copy = self.0.restore("copy", target)?;
        let rows = copy.sql(sql);
        copy.remove()?;
        rows?.pop().context("no result")
    }

    fn tool(&self, verb: &str, arguments: &[&str]) -> Result<String> {
        let mut command = self.0.clients.command_as_postgres(&self.0.backup_program());
        command
            .arg(verb)
            .args(self.0.repository_arguments())
            .args(arguments);
        Host::run(command)
    }

    fn verify(&self) -> Result<String> {
        let (scratch, bin) = (self.directory("scratch")?, &self.0.members[0].bin);
        self.tool(
            "verify",
            &[
                "--scratch",
                &scratch.to_string_lossy(),
                "--bin-dir",
                &bin.to_string_lossy(),
            ],
        )
    }

    /// Runs one of PostgreSQL's binaries on the first member's host.
    fn run(&self, binary: &str, arguments: &[&str]) -> Result<String> {
        let member = &self.0.members[0];
        let mut command = member.host.command_as_postgres(&member.bin.join(binary));
        command.args(arguments);
        Ok(Host::run(command)?.trim().to_owned())
    }

    fn directory(&self, name: &str) -> Result<PathBuf> {
        let path = self.0.folder.join(name);
        std::fs::create_dir_all(&path)?;
        chown_to_postgres(&path)?;
        Ok(path)
    }

    /// The repository directory of the segment that is being written.
    fn current_segment(&self) -> Result<PathBuf> {
        let path = self.sql(
            "SELECT format('%s/wal/%s/%s', system_identifier, left(name, 8), name) \
             FROM pg_control_system(), pg_walfile_name(pg_current_wal_insert_lsn()) name",
        )?;
        Ok(self.0.repository().join(path))
    }
}

/// The message of an operation that must fail for `reason`.
fn refusal(outcome: Result<String>, reason: &str) -> Result<String> {
    let message = match outcome {
        Ok(output) => anyhow::bail!("succeeded instead of failing with `{reason}`: {output}"),
        Err(error) => format!("{error:#}"),
    };
    ensure!(message.contains(reason), "expected `{reason}`: {message}");
    Ok(message)
}

/// The word after `prefix` in a message.
fn word_after<'a>(message: &'a str, prefix: &str) -> Result<&'a str> {
    let word = message
        .rsplit_once(prefix)
        .and_then(|(_, rest)| rest.split_whitespace().next());
    Ok(word
        .with_context(|| format!("no `{prefix}` in {message}"))?
        .trim_end_matches(['.', ')']))
}
