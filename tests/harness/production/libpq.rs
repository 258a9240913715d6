//! Runs PostgreSQL's client programs against the fixture: by name, with verified TLS and SCRAM.

use std::io::{Read, Seek, Write};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::{TLS_DIR, dns_name};
use crate::cluster::Cluster;
use crate::cluster::config::PASSWORD;
use crate::cluster::host::Host;

/// How often a running client is checked.
const POLL: Duration = Duration::from_millis(100);

/// The clients' host and the servers it connects to.
#[derive(Clone, Debug)]
pub(super) struct Libpq {
    host: Host,
    bin: PathBuf,
    /// DNS names of the members that run PostgreSQL.
    pub(super) servers: Vec<String>,
}

impl Libpq {
    pub(super) fn new(cluster: &Cluster) -> Self {
        let databases = cluster.members.iter().filter(|member| !member.is_witness);
        Self {
            host: cluster.clients.clone(),
            bin: cluster.members[0].bin.clone(),
            servers: databases.map(|member| dns_name(&member.name)).collect(),
        }
    }

    /// A client that connects to the primary as `app`, unless `conninfo` overrides that.
    pub(super) fn command(&self, program: &str, conninfo: &str) -> Command {
        let mut command = self.host.command(&self.bin.join(program));
        command.env("PGPASSWORD", PASSWORD);
        command.arg(format!(
            "--dbname=host={} port=5432 user=app target_session_attrs=primary client_encoding=UTF8 \
             sslmode=verify-full sslrootcert={TLS_DIR}/ca.crt channel_binding=require gssencmode=disable \
             connect_timeout=2 keepalives_idle=2 keepalives_interval=1 tcp_user_timeout=5000 {conninfo}",
            self.servers.join(",")
        ));
        command
    }

    /// Runs a script up to its first error; returns its output, including errors and warnings.
    pub(super) fn script(
        &self,
        conninfo: &str,
        sql: &str,
        abort: impl Fn() -> bool,
    ) -> Result<String> {
        let mut input = tempfile::tempfile()?;
        input.write_all(sql.as_bytes())?;
        input.rewind()?;
        let mut psql = self.command("psql", conninfo);
        psql.args(["-XAtq", "--set=ON_ERROR_STOP=on"]);
        run(psql, input.into(), abort)
    }

    /// Runs a query that must succeed on one server.
    pub(super) fn query(&self, server: &str, database: &str, sql: &str) -> Result<String> {
        let conninfo =
            format!("host={server} dbname={database} target_session_attrs=any connect_timeout=30");
        let mut psql = self.command("psql", &conninfo);
        psql.args(["-XAtq", "--command", sql]);
        Host::run(psql)
    }
}

/// Runs a client until it exits or `abort` returns true; returns its stdout and stderr.
pub(super) fn run(mut command: Command, input: Stdio, abort: impl Fn() -> bool) -> Result<String> {
    ensure!(!abort(), "the client was stopped");
    let mut output = tempfile::tempfile()?;
    command
        .stdin(input)
        .stdout(output.try_clone()?)
        .stderr(output.try_clone()?);
    let mut child = command.spawn().context("start a client")?;
    while child.try_wait()?.is_none() {
        if abort() {
            child.kill()?;
        }
        std::thread::sleep(POLL);
    }
    let mut bytes = Vec::new();
    output.rewind()?;
    output.read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
