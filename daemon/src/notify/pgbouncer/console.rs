//! A client for the PgBouncer admin console, which supports only the simple query protocol.

use std::time::Duration;

use cluster_core::model::cluster::address::Address;
use tokio::time::timeout;
use tokio_postgres::{Client, Config, NoTls, SimpleQueryMessage, SimpleQueryRow};

use crate::config::PgbouncerConfig;

/// A console command failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    /// The connection or the command failed.
    #[error("{0}")]
    Console(#[from] tokio_postgres::Error),
    /// The command timed out.
    #[error("no response within {0:?}")]
    TimedOut(Duration),
    /// The configured address is invalid.
    #[error("invalid address `{0}`, expected host:port")]
    Address(String),
    /// With session pooling, clients keep their server connection until they disconnect.
    #[error(
        "pool_mode is session {of}: PAUSE would wait until all clients disconnect (use \
         transaction or statement)"
    )]
    SessionPooling {
        /// Where `pool_mode` is set: by default, for a database or for a user.
        of: String,
    },
}

/// The admin console of one PgBouncer. Each operation opens its own connection.
#[derive(Clone, Debug)]
pub(super) struct Console {
    /// `host:port`.
    pub(super) address: String,
    login: Config,
}

impl Console {
    pub(super) fn new(address: &str, config: &PgbouncerConfig) -> Result<Console, Error> {
        let parsed: Address = address
            .parse()
            .map_err(|_| Error::Address(address.to_owned()))?;
        let mut login = Config::new();
        login
            .host(parsed.host())
            .port(parsed.port())
            .user(&config.user)
            .dbname("pgbouncer");
        if let Some(password) = &config.password {
            login.password(password.expose());
        }
        let address = address.to_owned();
        Ok(Console { address, login })
    }

    /// Holds new transactions and returns once no server connection is in use.
    pub(super) async fn pause(&self, limit: Duration) -> Result<(), Error> {
        self.with_connection(limit, async |client| {
            refuse_session_pooling(client).await?;
            // An earlier attempt or an operator may already have paused it.
            execute_idempotent(client, "PAUSE", "already suspended/paused").await
        })
        .await
    }

    /// Resumes the waiting clients on new server connections.
    pub(super) async fn resume(&self, limit: Duration) -> Result<(), Error> {
        self.with_connection(limit, async |client| {
            execute_idempotent(client, "RESUME", "not paused").await
        })
        .await
    }

    /// Reloads the configuration and closes the existing server connections as their transactions
    /// end.
    pub(super) async fn reload_and_reconnect(&self, limit: Duration) -> Result<(), Error> {
        self.with_connection(limit, async |client| {
            client.batch_execute("RELOAD").await?;
            Ok(client.batch_execute("RECONNECT").await?)
        })
        .await
    }

    /// Whether all databases point directly at `primary` (`host:port`), with no load balancer in
    /// between.
    pub(super) async fn points_to(&self, primary: &str, limit: Duration) -> Result<bool, Error> {
        self.with_connection(limit, async |client| {
            let databases = rows(client, "SHOW DATABASES").await?;
            let mut others = databases
                .iter()
                .filter(|row| row.get("name") != Some("pgbouncer"))
                .peekable();
            let is_primary = |row: &SimpleQueryRow| {
                let host_port = row.get("host").zip(row.get("port"));
                let address =
                    host_port.and_then(|(host, port)| Address::new(host, port.parse().ok()?).ok());
                address.is_some_and(|address| primary.parse() == Ok(address))
            };
            Ok(others.peek().is_some() && others.all(is_primary))
        })
        .await
    }

    async fn with_connection<T>(
        &self,
        limit: Duration,
        work: impl AsyncFnOnce(&Client) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let session = async {
            let (client, connection) = self.login.connect(NoTls).await?;
            let driver = tokio::spawn(async move { drop(connection.await) });
            let outcome = work(&client).await;
            driver.abort();
            outcome
        };
        timeout(limit, session)
            .await
            .unwrap_or(Err(Error::TimedOut(limit)))
    }
}

/// Runs a command, ignoring an error whose message contains `already`.
async fn execute_idempotent(client: &Client, command: &str, already: &str) -> Result<(), Error> {
    match client.batch_execute(command).await {
        Ok(()) => Ok(()),
        Err(error) => match error.as_db_error() {
            Some(response) if response.message().contains(already) => Ok(()),
            _ => Err(error.into()),
        },
    }
}

/// Fails if session pooling is in effect by default, for a database or for a user.
async fn refuse_session_pooling(client: &Client) -> Result<(), Error> {
    let is_session = |mode: Option<&str>| mode == Some("session");
    let mut default = false;
    for row in rows(client, "SHOW CONFIG").await? {
        if row.get("key") == Some("pool_mode") {
            default = is_session(row.get("value"));
        }
    }
    let mut databases = rows(client, "SHOW DATABASES").await?;
    databases.retain(|row| row.get("name") != Some("pgbouncer"));
    // The databases of a `*` entry are listed only while they have connections.
    if default && databases.is_empty() {
        let of = "by default".to_owned();
        return Err(Error::SessionPooling { of });
    }
    for row in databases {
        let name = row.get("name").unwrap_or_default();
        let database_mode = row.get("pool_mode").filter(|mode| !mode.is_empty());
        let uses_session_mode = database_mode.map_or(default, |mode| is_session(Some(mode)));
        if uses_session_mode {
            let of = format!("for database {name}");
            return Err(Error::SessionPooling { of });
        }
    }
    for row in rows(client, "SHOW USERS").await? {
        if is_session(row.get("pool_mode")) {
            let of = format!("for user {}", row.get("name").unwrap_or_default());
            return Err(Error::SessionPooling { of });
        }
    }
    Ok(())
}

async fn rows(client: &Client, command: &str) -> Result<Vec<SimpleQueryRow>, Error> {
    let response = client.simple_query(command).await?;
    let rows = response.into_iter().filter_map(|message| match message {
        SimpleQueryMessage::Row(row) => Some(row),
        _ => None,
    });
    Ok(rows.collect())
}
