//! A session that runs SQL statements on one server and classifies their results.

use std::time::Duration;

use anyhow::{Context, Result};
use cluster_tests::Cluster;
use cluster_tests::clients::sql;
use cluster_tests::clients::sql::{Login, Notices};
use cluster_tests::clients::writer::CANCELLED;
use cluster_tests::cluster::member::POSTGRES_PORT;
use tokio_postgres::config::TargetSessionAttrs;
use tokio_postgres::{Client, NoTls, SimpleQueryMessage};

use super::{Observed, Outcome, Stage, outcome};
use crate::history::Edn;

const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// Longer than `deadlock_timeout`. The session is abandoned when it expires.
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(3);
/// Delay after a failed connection attempt, because each attempt forks a backend.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The servers that a client can connect to.
#[derive(Clone, Debug)]
pub struct Servers {
    servers: Vec<(String, String)>,
    login: Login,
}

impl Servers {
    /// Lists every member that runs PostgreSQL.
    pub fn of(cluster: &Cluster) -> Self {
        let databases = cluster.members.iter().filter(|member| !member.is_witness);
        let server =
            |member: &cluster_tests::Member| (member.name.clone(), member.host.address.clone());
        Self {
            servers: databases.map(server).collect(),
            login: cluster.login(),
        }
    }

    /// Restricts the list to the server at `index`.
    pub fn only(&self, index: usize) -> Self {
        Self {
            servers: vec![self.servers[index].clone()],
            login: self.login.clone(),
        }
    }

    /// The number of servers.
    pub fn len(&self) -> usize {
        self.servers.len()
    }

    /// Connects to the server selected by `turn` if it accepts writes. Otherwise advances `turn`
    /// and returns `None`.
    pub async fn primary(&self, turn: &mut usize) -> Option<Session> {
        self.open(turn, TargetSessionAttrs::ReadWrite).await
    }

    /// Like [`Self::primary`], but accepts a server in any role.
    pub async fn any(&self, turn: &mut usize) -> Option<Session> {
        self.open(turn, TargetSessionAttrs::Any).await
    }

    async fn open(&self, turn: &mut usize, attrs: TargetSessionAttrs) -> Option<Session> {
        let (name, address) = &self.servers[*turn % self.servers.len()];
        let mut config = self.login.config(address, POSTGRES_PORT);
        config.target_session_attrs(attrs);
        match sql::connect_and_listen(&config, CONNECT_TIMEOUT).await {
            Ok((client, notices)) => Some(Session {
                client,
                notices,
                node: name.clone(),
                cancel_after: None,
                timeout: STATEMENT_TIMEOUT,
            }),
            Err(_) => {
                *turn += 1;
                tokio::time::sleep(RETRY_DELAY).await;
                None
            }
        }
    }
}

/// An open connection.
#[derive(Debug)]
pub struct Session {
    client: Client,
    notices: Notices,
    node: String,
    cancel_after: Option<Duration>,
    timeout: Duration,
}

impl Session {
    /// Cancels each subsequent statement that runs longer than `after`.
    pub fn cancelling(mut self, after: Option<Duration>) -> Self {
        self.cancel_after = after;
        self
    }

    /// Sets how long a statement may take before the session is abandoned.
    pub fn with_timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Whether the connection is closed.
    pub fn is_closed(&self) -> bool {
        self.client.is_closed()
    }

    /// The event fields that identify the server.
    pub fn event_fields(&self) -> Vec<(String, Edn)> {
        vec![("node".to_owned(), Edn::Text(self.node.clone()))]
    }

    /// Runs a statement and returns its rows, or the outcome if it did not succeed. After an error
    /// before the commit, the caller must end an open transaction with `rollback`.
    pub async fn query(&self, stage: Stage, sql: &str) -> Result<Vec<Vec<String>>, Outcome> {
        let (rows, observed) = self.observe(sql).await;
        let mut found = outcome(stage, &observed);
        if found.is_ok() {
            return Ok(rows);
        }
        found.extra.extend(self.event_fields());
        Err(found)
    }

    /// Rolls back the transaction, or closes the session if that fails.
    pub async fn rollback(self) -> Option<Self> {
        match self.observe("ROLLBACK").await.1 {
            Observed::Done if !self.is_closed() => Some(self),
            _ => None,
        }
    }

    async fn observe(&self, sql: &str) -> (Vec<Vec<String>>, Observed) {
        self.notices.take();
        let result = tokio::time::timeout(self.timeout, self.execute(sql)).await;
        let warnings = self.notices.take();
        match result {
            Ok(Ok(messages)) => {
                let is_unreplicated = warnings.iter().any(|text| text.starts_with(CANCELLED));
                let observed = if is_unreplicated {
                    Observed::DoneUnreplicated
                } else {
                    Observed::Done
                };
                (messages.iter().filter_map(row).collect(), observed)
            }
            Ok(Err(error)) => {
                let state = error.code().map(|code| code.code().to_owned());
                (Vec::new(), state.map_or(Observed::Lost, Observed::Refused))
            }
            Err(_) => (Vec::new(), Observed::Lost),
        }
    }

    /// Runs a statement. Waits for any cancel request to complete, so that it cannot hit the next
    /// statement.
    async fn execute(&self, sql: &str) -> Result<Vec<SimpleQueryMessage>, tokio_postgres::Error> {
        let query = self.client.simple_query(sql);
        let Some(after) = self.cancel_after else {
            return query.await;
        };
        tokio::pin!(query);
        tokio::select! {
            result = &mut query => return result,
            () = tokio::time::sleep(after) => {}
        }
        let token = self.client.cancel_token();
        let cancel = tokio::time::timeout(CONNECT_TIMEOUT, token.cancel_query(NoTls));
        tokio::join!(query, cancel).0
    }
}

/// Returns a row's columns as text, with NULL as the empty string.
fn row(message: &SimpleQueryMessage) -> Option<Vec<String>> {
    let SimpleQueryMessage::Row(row) = message else {
        return None;
    };
    let column = |index| row.get(index).unwrap_or_default().to_owned();
    Some((0..row.len()).map(column).collect())
}

/// Parses a PostgreSQL integer array such as `{1,2}`.
///
/// # Errors
/// The text is not an array of integers.
pub fn array(text: &str) -> Result<Vec<i64>> {
    let inside = text
        .strip_prefix('{')
        .and_then(|part| part.strip_suffix('}'));
    let inside = inside.with_context(|| format!("invalid array {text:?}"))?;
    let elements = inside.split(',').filter(|part| !part.is_empty());
    elements
        .map(|part| part.parse().context("array element is not an integer"))
        .collect()
}
