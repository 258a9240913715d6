//! What a failover drill does to PostgreSQL: it kills the postmaster, and makes commits that show
//! when writes are accepted and which of them survive. The commits change no table.

use std::time::Duration;

use cluster_core::Lsn;

use crate::conf::conninfo;
use crate::session::Session;
use crate::{Error, Postgres, Remote, Sessions, Upstream, tool};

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
    sessions: Sessions,
    /// `None` for the local server.
    remote: Option<(Remote, Upstream)>,
    session: Option<Session>,
}

impl Postgres {
    /// A probe of `remote`, or of the local server. It connects when it is used.
    pub fn commit_probe(&self, remote: Option<Upstream>) -> CommitProbe {
        CommitProbe {
            sessions: self.sessions().clone(),
            remote: remote.map(|primary| (self.remote().clone(), primary)),
            session: None,
        }
    }
}

impl Remote {
    /// Runs a statement whose commit waits for the synchronous standbys.
    async fn query_synchronously(
        &self,
        primary: &Upstream,
        statement: &str,
    ) -> Result<String, Error> {
        // psql has the same libpq settings as pg_rewind, whose login `doctor` checks.
        let target = conninfo::rewind(&self.options, primary, self.databases.maintenance());
        let mut args = vec!["-XAtqw", "-v", "ON_ERROR_STOP=1", "-d", &target];
        args.extend(["-c", WAIT_FOR_STANDBYS, "-c", statement]);
        let output = self.tools.read("psql", &args).await?;
        if !output.success {
            return Err(failed(tool::tail(&output.stderr)));
        }
        Ok(output.stdout.trim().to_owned())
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
        if let Some((remote, primary)) = &self.remote {
            return remote.query_synchronously(primary, statement).await;
        }
        let session = match self.session.take() {
            Some(session) => session,
            None => {
                let session = self.sessions.connect().await?;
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
