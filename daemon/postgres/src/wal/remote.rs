//! A lasting replication connection that queries the WAL position of another cluster's server.
//!
//! It is a `psql` process, so that it uses the same libpq settings as the WAL receiver.

use std::process::Stdio;
use std::time::Duration;

use cluster_core::base::wal::timeline::TimelineSwitch;
use cluster_core::{Lsn, TimelineId};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, ChildStdin, ChildStdout};
use tokio::time::timeout;

use super::lineage::Lineage;
use crate::conf::conninfo;
use crate::{Error, Remote, Sessions, SourceAuthority, limits, sql, tool};

/// The timeout of the first query, which includes libpq's `connect_timeout`.
const CONNECT_LIMIT: Duration = Duration::from_secs(4);
/// The timeout of every later query.
const QUERY_LIMIT: Duration = Duration::from_secs(2);
/// The longest reply, in bytes: a history file with about 50,000 entries.
const MAX_REPLY_BYTES: u64 = 8 << 20;
/// The longest error output that is read, in bytes.
const MAX_ERROR_BYTES: u64 = 4096;
/// The line that psql prints after each reply.
const END_OF_REPLY: &str = "clusterd-end-of-reply";

/// The state of a remote server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemoteStatus {
    /// The WAL that it has flushed.
    pub lineage: Lineage,
    /// Whether it is out of recovery.
    pub is_primary: bool,
}

/// A connection to a remote server. Dropping it disconnects.
pub struct RemoteSession {
    /// The CAs against which the server was verified.
    authority: Option<SourceAuthority>,
    child: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
    /// The parameter that is `on` during recovery.
    recovery_parameter: &'static str,
    /// The timeline in the latest reply, and its history. `None` before the first reply.
    history: Option<(TimelineId, Vec<TimelineSwitch>)>,
}

impl Remote {
    /// Whether a new session would verify its server as this one did.
    pub fn is_current(&self, session: &RemoteSession) -> bool {
        session.authority == self.options.source_authority()
    }

    /// Starts connecting to a server as the replication role.
    ///
    /// # Errors
    /// psql could not be started.
    pub fn open_session(&self, host: &str, port: u16) -> Result<RemoteSession, Error> {
        let authority = self.options.source_authority();
        let connection = conninfo::probe(&self.options, self.binaries.major(), host, port);
        let mut command = tool::command(&self.tools.program("psql"), self.owner);
        command
            .args(["-XAtqw", "-v", "ON_ERROR_STOP=1", "-d", &connection])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let failed = |source| Error::RunTool {
            tool: "psql".to_owned(),
            source,
        };
        let mut child = command.spawn().map_err(failed)?;
        let pipes = child.stdin.take().zip(child.stdout.take());
        let (input, output) = pipes.ok_or_else(|| failed(std::io::ErrorKind::BrokenPipe.into()))?;
        Ok(RemoteSession {
            authority,
            child,
            input,
            output: BufReader::new(output),
            recovery_parameter: self.binaries.major().recovery_parameter(),
            history: None,
        })
    }
}

impl Sessions {
    /// The end of the WAL that this standby has received or replayed.
    ///
    /// # Errors
    /// The server does not respond.
    pub async fn received_position(&self) -> Result<Lsn, Error> {
        let row = self
            .query_one(limits::OBSERVE, sql::RECEIVED_POSITION, &[])
            .await?;
        let position: Option<i64> = row.get(0);
        let position = position.and_then(|position| u64::try_from(position).ok());
        position.map(Lsn).ok_or(Error::NoRow)
    }
}

impl RemoteSession {
    /// Queries the server.
    ///
    /// # Errors
    /// It is unreachable or does not answer in time. The session must then be dropped.
    pub async fn status(&mut self) -> Result<RemoteStatus, Error> {
        let limit = match self.history {
            None => CONNECT_LIMIT,
            Some(_) => QUERY_LIMIT,
        };
        let answer = timeout(limit, self.query_status()).await;
        answer.map_err(|_| Error::source_unreachable(format!("no answer within {limit:?}")))?
    }

    async fn query_status(&mut self) -> Result<RemoteStatus, Error> {
        let commands = format!("IDENTIFY_SYSTEM;\nSHOW {};", self.recovery_parameter);
        let reply = self.run(&commands).await?;
        let mut lines = reply.lines();
        let mut lineage = Lineage::parse_identification(lines.next().unwrap_or_default())?;
        let is_primary = match lines.next() {
            Some("off") => true,
            Some("on") => false,
            _ => {
                let why = format!("unexpected reply to SHOW {}", self.recovery_parameter);
                return Err(Error::SourceUnreachable { why });
            }
        };
        let timeline = lineage.timeline;
        lineage.history = match self.history.take() {
            Some((known, history)) if known == timeline => history,
            _ if timeline == TimelineId::FIRST => Vec::new(),
            _ => {
                let command = format!("TIMELINE_HISTORY {timeline};");
                Lineage::parse_history_reply(&self.run(&command).await?)?
            }
        };
        self.history = Some((timeline, lineage.history.clone()));
        Ok(RemoteStatus {
            lineage,
            is_primary,
        })
    }

    async fn run(&mut self, commands: &str) -> Result<String, Error> {
        let script = format!("{commands}\n\\echo {END_OF_REPLY}\n");
        if self.input.write_all(script.as_bytes()).await.is_err() {
            return Err(self.exit_error().await);
        }
        let (end, mut reply) = (format!("\n{END_OF_REPLY}\n"), Vec::new());
        let mut output = (&mut self.output).take(MAX_REPLY_BYTES);
        while let Ok(1..) = output.read_until(b'\n', &mut reply).await {
            if let Some(content) = reply.strip_suffix(end.as_bytes()) {
                return Ok(String::from_utf8_lossy(content).into_owned());
            }
        }
        if output.limit() == 0 {
            let why = format!("the reply is longer than {MAX_REPLY_BYTES} bytes");
            return Err(Error::SourceUnreachable { why });
        }
        Err(self.exit_error().await)
    }

    /// Why psql has exited.
    async fn exit_error(&mut self) -> Error {
        let mut message = Vec::new();
        if let Some(errors) = self.child.stderr.take() {
            // Whatever was read before a failure is still the best explanation.
            let _ = errors.take(MAX_ERROR_BYTES).read_to_end(&mut message).await;
        }
        let mut why = tool::tail(&String::from_utf8_lossy(&message));
        if why.is_empty() {
            why = "psql exited without a message".to_owned();
        }
        Error::SourceUnreachable { why }
    }
}
