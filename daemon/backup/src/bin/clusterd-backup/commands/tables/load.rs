//! Runs one transaction on the primary through `psql`, and feeds it with the output of `pg_dump`.

use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};

use anyhow::{Context, Result};
use postgres_protocol::escape::escape_literal;
use tokio::io::AsyncWriteExt as _;
use tokio::process::{ChildStdin, Command};
use tokio::task::JoinHandle;
use tokio_postgres::Config;
use tokio_postgres::config::Host;

use super::{OPTIONS, RestoreMessage, emit};
use crate::tool::require_success;

/// The transaction is rolled back unless [`Loader::finish`] commits it.
pub struct Loader {
    bin_dir: PathBuf,
    encoding: String,
    /// Creates the objects, so that nobody's default privileges apply to them. It exists only within the transaction.
    creator: String,
    input: ChildStdin,
    psql: JoinHandle<std::io::Result<Output>>,
}

fn client(program: &Path, server: &Config, encoding: &str) -> Command {
    let mut command = Command::new(program);
    if let [Host::Unix(directory)] = server.get_hosts() {
        command.env("PGHOST", directory);
    }
    command.envs(
        server
            .get_ports()
            .first()
            .map(|port| ("PGPORT", port.to_string())),
    );
    command.envs(server.get_user().map(|user| ("PGUSER", user)));
    // Unlike an argument, this is never taken for a connection string.
    command.envs(server.get_dbname().map(|name| ("PGDATABASE", name)));
    command
        .env("PGOPTIONS", OPTIONS)
        .env("PGCLIENTENCODING", encoding);
    command
        .arg("--no-password")
        .stderr(Stdio::piped())
        .kill_on_drop(true);
    command
}

impl Loader {
    pub fn start(bin_dir: &Path, server: &Config, encoding: String) -> Result<Loader> {
        let mut psql = client(&bin_dir.join("psql"), server, &encoding);
        psql.args([
            "--no-psqlrc",
            "--quiet",
            "--set=ON_ERROR_STOP=1",
            "--set=VERBOSITY=terse",
        ]);
        psql.args([
            "--command=BEGIN",
            "--command=SET client_min_messages = error",
        ]);
        let creator = format!("clusterd_restore_{}", std::process::id());
        psql.arg(format!("--command=CREATE ROLE {creator} SUPERUSER"));
        psql.arg("--file=-");
        psql.stdin(Stdio::piped()).stdout(Stdio::null());
        let mut child = psql.spawn().context("could not run psql")?;
        Ok(Loader {
            bin_dir: bin_dir.to_owned(),
            encoding,
            creator,
            input: child.stdin.take().context("psql has no input")?,
            psql: tokio::spawn(child.wait_with_output()),
        })
    }

    pub async fn send(&mut self, statements: &str) -> Result<()> {
        // A dump may have reset the role.
        let script = format!("SET ROLE {};\n{statements}", self.creator);
        Ok(self.input.write_all(script.as_bytes()).await?)
    }

    /// Sends tables by their qualified names, and fails the transaction unless each has its rows.
    pub async fn send_tables(&mut self, source: &Config, tables: &[(String, u64)]) -> Result<()> {
        let mut dump = client(&self.bin_dir.join("pg_dump"), source, &self.encoding);
        dump.arg("--strict-names")
            .args(tables.iter().map(|(name, _)| format!("--table={name}")));
        dump.stdin(Stdio::null()).stdout(Stdio::piped());
        let mut child = dump.spawn().context("could not run pg_dump")?;
        let mut output = child.stdout.take().context("pg_dump has no output")?;
        let input = &mut self.input;
        // This closes the pipe if psql has exited.
        let copying = async move { tokio::io::copy(&mut output, input).await };
        let (copied, dumped) = tokio::join!(copying, child.wait_with_output());
        require_success("pg_dump", &dumped?)?;
        copied?;
        for (name, rows) in tables {
            let message = escape_literal(&format!("{name} did not receive its {rows} rows"));
            let check = format!(
                "BEGIN IF (SELECT pg_catalog.count(*) FROM ONLY {name}) <> {rows} THEN \
                 RAISE EXCEPTION USING MESSAGE = {message}; END IF; END"
            );
            self.send(&format!("DO {};\n", escape_literal(&check)))
                .await?;
        }
        Ok(())
    }

    /// Commits if everything was `sent`.
    pub async fn finish(mut self, sent: Result<()>) -> Result<()> {
        let sent = match sent {
            Ok(()) => {
                self.send(&format!(
                    "RESET ROLE; DROP ROLE {}; COMMIT;\n",
                    self.creator
                ))
                .await
            }
            failed => failed,
        };
        drop(self.input);
        let output = self.psql.await??;
        let loaded = require_success("psql", &output);
        // Exit code 2 is a lost connection.
        if sent.is_ok() && output.status.code() == Some(2) {
            emit(&RestoreMessage::Incomplete)?;
            return loaded.context(
                "the commit may have succeeded, so look for the tables before you try again",
            );
        }
        // A failure of either program also makes the other one fail.
        let outcome = match (loaded, sent) {
            (Err(loading), Err(sending)) if output.status.code() != Some(3) => {
                Err(sending.context(loading))
            }
            (loaded, sent) => loaded.and(sent),
        };
        outcome.context("nothing was restored")
    }
}
