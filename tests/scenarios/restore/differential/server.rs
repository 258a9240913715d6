//! Runs PostgreSQL's client programs against one server, and compares their results.

use std::collections::BTreeMap;
use std::io::{Seek as _, Write as _};
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use cluster_tests::cluster::config::PASSWORD;
use cluster_tests::cluster::host::Host;
use cluster_tests::{Cluster, programs};

/// The version to upgrade to. Its programs dump every server, so that the dumps can be compared.
pub const NEW_MAJOR: u32 = 18;

/// The sorted lines of each database's dump.
pub type Dumps = BTreeMap<&'static str, Vec<String>>;

/// A server that the clients' host can reach.
pub struct Server<'a> {
    clients: &'a Host,
    /// A connection string without a database.
    pub connection: String,
}

impl<'a> Server<'a> {
    pub fn at(cluster: &'a Cluster, connection: String) -> Self {
        Server {
            clients: &cluster.clients,
            connection,
        }
    }

    pub fn in_directory(cluster: &'a Cluster, directory: &Path) -> Self {
        Self::at(cluster, format!("host={}", directory.display()))
    }

    pub fn member(cluster: &'a Cluster, index: usize) -> Self {
        Self::at(
            cluster,
            format!("host={}", cluster.members[index].host.address),
        )
    }

    /// Whichever member is the primary when a program connects.
    pub fn primary(cluster: &'a Cluster) -> Self {
        let hosts: Vec<_> = cluster
            .members
            .iter()
            .map(|it| it.host.address.to_string())
            .collect();
        Self::at(
            cluster,
            format!("host={} target_session_attrs=primary", hosts.join(",")),
        )
    }

    fn command(&self, program: &str, database: &str) -> Result<Command> {
        let program = programs::postgres_bin(Some(NEW_MAJOR))?.join(program);
        let mut command = self.clients.command_as_postgres(&program);
        command
            .env("PGPASSWORD", PASSWORD)
            .env("PGOPTIONS", "-c client_min_messages=error");
        command.arg(format!(
            "{} user=postgres dbname={database}",
            self.connection
        ));
        Ok(command)
    }

    /// Runs a script in one session, and returns its output.
    pub fn psql(&self, database: &str, script: &str) -> Result<String> {
        let mut input = tempfile::tempfile()?;
        input.write_all(script.as_bytes())?;
        input.rewind()?;
        let mut psql = self.command("psql", database)?;
        let output = psql
            .args(["-XAtq", "-v", "ON_ERROR_STOP=1"])
            .stdin(input)
            .output()?;
        ensure!(
            output.status.success(),
            "{}in {script}",
            String::from_utf8_lossy(&output.stderr)
        );
        Ok(String::from_utf8(output.stdout)?.trim().to_owned())
    }

    pub fn dumps(&self, databases: &[&'static str]) -> Result<Dumps> {
        let dump = |database: &&'static str| {
            let mut pg_dump = self.command("pg_dump", database)?;
            pg_dump.args(["--no-subscriptions", "--lock-wait-timeout=60s"]);
            let text = Host::run(pg_dump)?;
            let (mut lines, mut table) = (Vec::new(), "");
            for line in text
                .lines()
                .filter(|it| !it.is_empty() && !it.starts_with("--"))
            {
                match line.strip_prefix("COPY ") {
                    Some(rest) => table = rest.split(' ').next().unwrap_or(rest),
                    None if line.starts_with('\\') => table = "",
                    None => lines.push(format!("{table} {}", line.trim_end())),
                }
            }
            lines.sort_unstable();
            Ok((*database, lines))
        };
        databases.iter().map(dump).collect()
    }

    /// Requires the same dumps, and intact tables and indexes.
    pub fn require(&self, expected: &Dumps) -> Result<()> {
        for (database, found) in self.dumps(&Vec::from_iter(expected.keys().copied()))? {
            let wanted = &expected[database];
            let difference = wanted.iter().zip(&found).find(|(one, other)| one != other);
            ensure!(
                found == *wanted,
                "{database} at {} has {} lines for {}; the first difference is {:.300}",
                self.connection,
                found.len(),
                wanted.len(),
                format!("{difference:?}")
            );
            self.amcheck(database)?;
        }
        Ok(())
    }

    pub fn amcheck(&self, database: &str) -> Result<()> {
        let mut amcheck = self.command("pg_amcheck", database)?;
        amcheck.args([
            "--heapallindexed",
            "--schema=public",
            "--table=pg_class",
            "--table=pg_attribute",
        ]);
        Host::run(amcheck)
            .map(drop)
            .with_context(|| format!("amcheck of {database} at {}", self.connection))
    }
}
