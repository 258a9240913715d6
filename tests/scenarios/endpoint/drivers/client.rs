//! One interface to real libpq and the real JDBC driver, each with several hosts.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use cluster_tests::cluster::config::PASSWORD;
use cluster_tests::cluster::host::Host;

/// Where Debian's `libpostgresql-jdbc-java` installs the driver.
const JDBC_DRIVER: &str = "/usr/share/java/postgresql.jar";

/// A client that looks for the primary among several hosts, in their order.
pub(super) trait Client: Send {
    /// Runs one statement, without a retry, and returns its single value.
    fn query(&mut self, sql: &str) -> Result<String>;
}

/// `psql`, which connects for each statement.
pub(super) struct Libpq {
    host: Host,
    conninfo: String,
}

impl Libpq {
    pub(super) fn new(host: &Host, servers: &[String], target_session_attrs: &str) -> Libpq {
        let conninfo = format!(
            "host={} port=5432 user=postgres password={PASSWORD} dbname=postgres \
             connect_timeout=5 target_session_attrs={target_session_attrs}",
            servers.join(",")
        );
        let host = host.clone();
        Libpq { host, conninfo }
    }
}

impl Client for Libpq {
    fn query(&mut self, sql: &str) -> Result<String> {
        let mut psql = self.host.command(Path::new("timeout"));
        psql.args(["30", "psql", self.conninfo.as_str(), "-AtXqc", sql]);
        Ok(Host::run(psql)?.trim().to_owned())
    }
}

/// A JVM that runs `JdbcClient.java`. The driver remembers each host's role within one JVM.
pub(super) struct Jdbc {
    child: Child,
    output: BufReader<ChildStdout>,
}

impl Jdbc {
    /// Compiles the client into `classes`, and fails on any lint.
    pub(super) fn compile(classes: &Path) -> Result<()> {
        ensure!(Path::new(JDBC_DRIVER).exists(), "{JDBC_DRIVER} is missing");
        let source = classes.join("JdbcClient.java");
        fs::write(&source, include_str!("JdbcClient.java"))?;
        let mut javac = Command::new("javac");
        javac.args(["-Xlint:all", "-Werror"]).arg(source);
        Host::run(javac).map(drop)
    }

    pub(super) fn start(host: &Host, servers: &[String], classes: &Path) -> Result<Jdbc> {
        let url = format!(
            "jdbc:postgresql://{}/postgres?user=postgres&password={PASSWORD}\
             &targetServerType=primary&connectTimeout=5&socketTimeout=30",
            servers.join(",")
        );
        let mut java = host.command(Path::new("java"));
        // No compiler or collector threads that compete with the cluster for CPU.
        java.args(["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp"])
            .arg(format!("{}:{JDBC_DRIVER}", classes.display()))
            .args(["JdbcClient", url.as_str()])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut child = java.spawn().context("start java")?;
        let output = BufReader::new(child.stdout.take().context("no stdout pipe")?);
        Ok(Jdbc { child, output })
    }
}

impl Client for Jdbc {
    fn query(&mut self, sql: &str) -> Result<String> {
        let input = self.child.stdin.as_mut().context("no stdin pipe")?;
        writeln!(input, "{sql}")?;
        let mut line = String::new();
        self.output.read_line(&mut line)?;
        let value = line.strip_prefix("ok ");
        let value = value.with_context(|| format!("JDBC replied {line:?}"))?;
        Ok(value.trim().to_owned())
    }
}

impl Drop for Jdbc {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
