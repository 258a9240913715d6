//! Runs SQL from outside the cluster, as an application would.

use std::future::poll_fn;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result};
use tokio_postgres::{AsyncMessage, Client, Config, NoTls, SimpleQueryMessage};

/// The credentials that tests connect with.
#[derive(Clone, Debug)]
pub struct Login {
    /// Role.
    pub user: String,
    /// Password.
    pub password: String,
    /// Database.
    pub database: String,
}

impl Login {
    /// The connection configuration for one server.
    pub fn config(&self, address: &str, port: u16) -> Config {
        let mut config = Config::new();
        config
            .host(address)
            .port(port)
            .user(&self.user)
            .password(&self.password);
        config.dbname(&self.database).application_name("test");
        config
    }
}

/// Connects within `timeout`. The connection task ends when the client is dropped.
pub async fn connect(config: &Config, timeout: Duration) -> Result<Client> {
    let (client, connection) = tokio::time::timeout(timeout, config.connect(NoTls))
        .await
        .context("connection timed out")?
        .context("connect")?;
    tokio::spawn(connection);
    Ok(client)
}

/// The notices and warnings received on a connection, in order.
#[derive(Clone, Debug, Default)]
pub struct Notices(Arc<Mutex<Vec<String>>>);

impl Notices {
    /// Returns the notices received since the last call.
    pub fn take(&self) -> Vec<String> {
        std::mem::take(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn add(&self, text: &str) {
        let mut notices = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        notices.push(text.to_owned());
    }
}

/// Connects and collects notices. A notice sent before a result is available once the result is.
pub async fn connect_and_listen(config: &Config, timeout: Duration) -> Result<(Client, Notices)> {
    let (client, mut connection) = tokio::time::timeout(timeout, config.connect(NoTls))
        .await
        .context("connection timed out")?
        .context("connect")?;
    let notices = Notices::default();
    let collected = notices.clone();
    tokio::spawn(async move {
        while let Some(Ok(message)) = poll_fn(|context| connection.poll_message(context)).await {
            if let AsyncMessage::Notice(notice) = message {
                collected.add(notice.message());
            }
        }
    });
    Ok((client, notices))
}

/// Runs SQL and returns the first column of every row as text.
pub async fn column(client: &Client, sql: &str, timeout: Duration) -> Result<Vec<String>> {
    let messages = tokio::time::timeout(timeout, client.simple_query(sql))
        .await
        .context("query timed out")?
        .map_err(|error| match error.as_db_error() {
            Some(db_error) => anyhow::anyhow!("{}: {}", db_error.severity(), db_error.message()),
            None => anyhow::Error::new(error),
        })?;
    let rows = messages.into_iter().filter_map(|message| match message {
        SimpleQueryMessage::Row(row) => Some(row.get(0).unwrap_or_default().to_owned()),
        _ => None,
    });
    Ok(rows.collect())
}

/// Completes the current WAL segment and returns the name of the last complete one.
///
/// If nothing was written since the last switch, `pg_switch_wal` returns a segment boundary, which
/// PostgreSQL 17 and later attribute to the next, incomplete segment.
pub(crate) const SWITCH_WAL: &str = "SELECT pg_walfile_name(pg_switch_wal() - 1)";
