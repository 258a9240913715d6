//! What a failover drill does to PostgreSQL: it kills the postmaster, and makes commits that show
//! when writes are accepted and which of them survive. The commits change no table.

use std::time::Duration;

use cluster_core::model::Lsn;
use nix::sys::signal::Signal;

use crate::conf::conninfo;
use crate::server::processes;
use crate::session::Session;
use crate::tool;
use crate::{Error, Postgres, ServerProcess, Upstream};

/// Longer than any fault of a drill blocks a commit.
const COMMIT_LIMIT: Duration = Duration::from_secs(60);

/// Makes the session wait for the synchronous standbys, as a client's does.
const WAIT_FOR_STANDBYS: &str = "SET synchronous_commit = on";

/// Returns the end of a WAL record and the id of the transaction that wrote it.
const COMMIT: &str = "\
SELECT pg_logical_emit_message(true, 'clusterd', '')::text || ' ' || pg_current_xact_id()::text";

/// An acknowledged commit of a [`CommitProbe`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProbeCommit {
    /// The end of the transaction's first WAL record. Its commit record comes later.
    pub lsn: Lsn,
    /// The transaction id, with its epoch.
    pub xid: u64,
}

/// Commits on the local server or on another member's.
pub struct CommitProbe {
    postgres: Postgres,
    /// `None` for the local server.
    remote: Option<Upstream>,
    session: Option<Session>,
}

impl Postgres {
    /// Sends `SIGKILL` to the postmaster, without telling the guard or the member loop.
    ///
    /// # Errors
    /// The server is not running.
    pub async fn crash_postmaster(&self) -> Result<(), Error> {
        let ServerProcess::Running { pid, .. } = self.process().await? else {
            let why = "there is no postmaster".to_owned();
            return Err(Error::NotRunning { why });
        };
        processes::signal(pid, Signal::SIGKILL);
        Ok(())
    }

    /// A probe of `remote`, or of the local server. It connects when it is used.
    pub fn commit_probe(&self, remote: Option<Upstream>) -> CommitProbe {
        CommitProbe {
            postgres: self.clone(),
            remote,
            session: None,
        }
    }
}

impl CommitProbe {
    /// Commits a transaction, and returns once the synchronous standbys have acknowledged it.
    ///
    /// # Errors
    /// The commit failed, or its outcome is unknown.
    pub async fn commit(&mut self) -> Result<ProbeCommit, Error> {
        let reply = self.query(COMMIT).await?;
        let parsed = reply.split_once(' ').and_then(|(lsn, xid)| {
            Some(ProbeCommit {
                lsn: lsn.parse().ok()?,
                xid: xid.parse().ok()?,
            })
        });
        parsed.ok_or_else(|| failed(format!("unexpected reply `{reply}`")))
    }

    /// Whether the transaction is committed on this server. The server's WAL must contain the
    /// transaction's first record, or else its id may have been assigned again.
    ///
    /// # Errors
    /// The server does not respond.
    pub async fn is_committed(&mut self, commit: ProbeCommit) -> Result<bool, Error> {
        let statement = format!("SELECT concat(pg_xact_status('{}'::xid8))", commit.xid);
        Ok(self.query(&statement).await? == "committed")
    }

    /// Runs a statement that returns one text value.
    async fn query(&mut self, statement: &str) -> Result<String, Error> {
        let postgres = &self.postgres;
        if let Some(remote) = &self.remote {
            // psql has the same libpq settings as pg_rewind, whose login `doctor` checks.
            let database = postgres.maintenance_database();
            let target = conninfo::rewind(postgres.options(), remote, database);
            let mut args = vec!["-XAtqw", "-v", "ON_ERROR_STOP=1", "-d", &target];
            args.extend(["-c", WAIT_FOR_STANDBYS, "-c", statement]);
            let args: Vec<String> = args.into_iter().map(str::to_owned).collect();
            let output = postgres.read_tool("psql", &args).await?;
            return if output.success {
                Ok(output.stdout.trim().to_owned())
            } else {
                Err(failed(tool::tail(&output.stderr)))
            };
        }
        let session = match self.session.take() {
            Some(session) => session,
            None => {
                let session = postgres.connect().await?;
                session.batch(COMMIT_LIMIT, WAIT_FOR_STANDBYS).await?;
                session
            }
        };
        let row = session.query_one(COMMIT_LIMIT, statement, &[]).await?;
        self.session = Some(session);
        Ok(row.get(0))
    }
}

fn failed(why: String) -> Error {
    Error::Probe {
        what: "commit",
        why,
    }
}
