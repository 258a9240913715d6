//! A client for the PgBouncer admin console, which supports only the simple query protocol.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use cluster_core::base::address::Address;
use cluster_core::features::endpoint::state::PoolUsage;
use cluster_host::Secret;
use futures_util::future::{Either, select};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_postgres::row::RowIndex;
use tokio_postgres::{Client, Config, NoTls, SimpleQueryMessage, SimpleQueryRow};

use crate::config::AUTH_DATABASE;

/// The console's database. On the socket, PgBouncer's own user needs no password for this role.
const ADMIN: &str = "pgbouncer";

/// A console command failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The connection or the command failed.
    #[error("{}", cluster_host::error_chain(.0))]
    Console(tokio_postgres::Error),
    /// The command timed out.
    #[error("no response within {0:?}")]
    TimedOut(Duration),
}

/// How to log in to a PgBouncer.
#[derive(Clone, Debug)]
pub struct Console(Config);

impl Console {
    /// The console of a PgBouncer that an operator has configured.
    pub fn over_tcp(address: &Address, user: &str, password: Option<&Secret>) -> Console {
        let mut login = Config::new();
        login.host(address.host()).port(address.port());
        login.user(user).dbname(ADMIN);
        if let Some(password) = password {
            login.password(password.expose());
        }
        Console(login)
    }

    /// The console of a PgBouncer that runs as this process's user.
    pub fn over_socket(directory: &Path, port: u16) -> Console {
        let mut login = Config::new();
        login.host_path(directory).port(port);
        login.user(ADMIN).dbname(ADMIN);
        Console(login)
    }

    /// The same login for an ordinary database.
    #[must_use]
    pub fn with_login(mut self, user: &str, database: &str) -> Console {
        self.0.user(user).dbname(database);
        self
    }

    /// Logs in.
    ///
    /// # Errors
    /// PgBouncer is not running, or refuses the login.
    pub async fn connect(&self) -> Result<Session, Error> {
        let (client, connection) = self.0.connect(NoTls).await.map_err(Error::Console)?;
        let driver = tokio::spawn(async move { drop(connection.await) });
        Ok(Session { client, driver })
    }

    /// Runs `work` in a new session.
    ///
    /// # Errors
    /// The login or the work fails, or both together take longer than `limit`.
    pub async fn run<T>(
        &self,
        limit: Duration,
        work: impl AsyncFnOnce(&Session) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let session = Box::pin(async { work(&self.connect().await?).await });
        let result = timeout(limit, session).await;
        result.unwrap_or(Err(Error::TimedOut(limit)))
    }
}

/// A row of the console. Clients choose the names in it, in any encoding, even without a password.
pub struct Row(SimpleQueryRow);

impl Row {
    /// `None` if the value is null or not UTF-8, or if this version lacks the column.
    pub(crate) fn get(&self, column: impl RowIndex + std::fmt::Display) -> Option<&str> {
        self.0.try_get(column).ok().flatten()
    }
}

/// A connection from PgBouncer to PostgreSQL.
pub(crate) struct ServerConnection {
    /// Distinguishes it from others, except from one that replaces it within a second.
    pub id: String,
    pub is_logging_in: bool,
}

/// A connection to PgBouncer. Dropping it disconnects, which does not end a pause.
pub struct Session {
    client: Client,
    driver: JoinHandle<()>,
}

impl Drop for Session {
    fn drop(&mut self) {
        self.driver.abort();
    }
}

impl Session {
    /// Holds the clients that have no server connection, without waiting for the others.
    ///
    /// PAUSE is answered only when none is in use, but a second one is refused at once. So the first
    /// answer on two sessions shows that the pause is in effect.
    ///
    /// # Errors
    /// The command fails.
    pub async fn begin_pause(sessions: [Session; 2]) -> Result<(), Error> {
        let [one, other] = sessions
            .each_ref()
            .map(|session| Box::pin(session.execute_once("PAUSE", "already suspended/paused")));
        let (Either::Left((first, second)) | Either::Right((first, second))) =
            select(one, other).await;
        // If the first answer is no refusal, the other command must not arrive after a RESUME.
        if first? {
            second.await?;
        }
        Ok(())
    }

    /// Resumes the waiting clients on new server connections.
    ///
    /// # Errors
    /// The command fails.
    pub async fn resume(&self) -> Result<(), Error> {
        self.execute_once("RESUME", "not paused").await.map(drop)
    }

    /// Whether all databases point directly at `primary`, with no load balancer in between.
    ///
    /// # Errors
    /// The command fails.
    pub async fn points_to(&self, primary: &Address) -> Result<bool, Error> {
        let databases = self.databases().await?;
        let is_primary = |row: &Row| {
            let port = primary.port().to_string();
            row.get("host") == Some(primary.host()) && row.get("port") == Some(&port)
        };
        Ok(!databases.is_empty() && databases.iter().all(is_primary))
    }

    /// Disconnects the clients that use a server connection which a reload has made obsolete. They
    /// would wait indefinitely for a silent host. Does nothing before PgBouncer 1.24.
    pub(crate) async fn kill_stranded_clients(&self) -> Result<usize, Error> {
        let mut servers = self.rows("SHOW SERVERS").await?;
        servers.retain(|server| server.get("close_needed") == Some("1"));
        if servers.is_empty() {
            return Ok(0);
        }
        let mut killed = 0;
        let clients = self.rows("SHOW CLIENTS").await?;
        for client in &clients {
            let is_linked = |server: &Row| server.get("link") == client.get("ptr");
            if servers.iter().any(is_linked) {
                killed += usize::from(self.kill_client(client.get("id")).await?);
            }
        }
        // A client whose password is being looked up is not listed, and cannot be killed singly.
        let is_lookup = |server: &Row| {
            server.get("database") == Some(AUTH_DATABASE)
                && server.get("state") == Some("active")
                && !clients.iter().any(|it| it.get("ptr") == server.get("link"))
        };
        if servers.iter().any(is_lookup) {
            // KILL also pauses the database.
            self.rows(&format!("KILL {AUTH_DATABASE}")).await?;
            self.execute_once(&format!("RESUME {AUTH_DATABASE}"), "not paused")
                .await?;
        }
        Ok(killed)
    }

    /// Disconnects the clients with these addresses, and returns their number.
    ///
    /// # Errors
    /// A command fails.
    pub async fn kill_clients(&self, addresses: &[SocketAddr]) -> Result<usize, Error> {
        let address = |row: &Row| {
            Some(SocketAddr::new(
                row.get("addr")?.parse().ok()?,
                row.get("port")?.parse().ok()?,
            ))
        };
        let mut killed = 0;
        for client in self.rows("SHOW CLIENTS").await? {
            if address(&client).is_some_and(|it| addresses.contains(&it)) {
                killed += usize::from(self.kill_client(client.get("id")).await?);
            }
        }
        Ok(killed)
    }

    /// Returns whether the client was still connected. Clients have an ID from PgBouncer 1.24 on.
    pub(crate) async fn kill_client(&self, id: Option<&str>) -> Result<bool, Error> {
        match id {
            Some(id) => {
                self.execute_once(&format!("KILL_CLIENT {id}"), "not found")
                    .await
            }
            None => Ok(false),
        }
    }

    /// Undoes PAUSE, KILL and DISABLE for single databases, which a plain RESUME does not.
    pub(crate) async fn reopen_databases(&self) -> Result<(), Error> {
        for database in self.databases().await? {
            for (column, command) in [("paused", "RESUME"), ("disabled", "ENABLE")] {
                if let (Some(name), Some("1")) = (database.get("name"), database.get(column)) {
                    // A name that the console cannot parse must not fail the pooler's check.
                    let _ = self
                        .rows(&format!("{command} \"{}\"", name.replace('"', "\"\"")))
                        .await;
                }
            }
        }
        Ok(())
    }

    /// The number of server logins in progress.
    pub(crate) async fn logins(&self) -> Result<u32, Error> {
        Ok(sum(&self.rows("SHOW POOLS").await?, "sv_login"))
    }

    /// All server connections.
    pub(crate) async fn servers(&self) -> Result<Vec<ServerConnection>, Error> {
        let server = |row: &Row| ServerConnection {
            // The column `id` needs PgBouncer 1.24.
            id: String::from_iter(["ptr", "connect_time"].iter().filter_map(|it| row.get(it))),
            is_logging_in: row.get("state") == Some("new"),
        };
        Ok(self
            .rows("SHOW SERVERS")
            .await?
            .iter()
            .map(server)
            .collect())
    }

    /// The connections of applications.
    pub(crate) async fn usage(&self) -> Result<PoolUsage, Error> {
        let mut pools = self.rows("SHOW POOLS").await?;
        pools.retain(|row| !matches!(row.get("database"), Some(ADMIN | AUTH_DATABASE)));
        let active_clients = sum(&pools, "cl_active");
        // A limit of 0 means none.
        let is_full = |database: &Row| {
            let number = |column| sum(std::slice::from_ref(database), column);
            (1..=number("current_client_connections")).contains(&number("max_client_connections"))
        };
        Ok(PoolUsage {
            active_clients,
            is_full: active_clients > 0 && self.databases().await?.iter().any(is_full),
            waiting_clients: sum(&pools, "cl_waiting"),
            active_servers: sum(&pools, "sv_active"),
            idle_servers: sum(&pools, "sv_idle").saturating_add(sum(&pools, "sv_used")),
            longest_wait_seconds: numbers(&pools, "maxwait").max().unwrap_or(0),
        })
    }

    /// Whether a pause is in effect. Needs PgBouncer 1.19.
    pub(crate) async fn is_paused(&self) -> Result<bool, Error> {
        let rows = self.rows("SHOW STATE").await?;
        Ok(rows.iter().any(|row| {
            matches!(row.get(0), Some("paused" | "suspended")) && row.get(1) == Some("yes")
        }))
    }

    /// Completes when PgBouncer has closed the connection.
    pub(crate) async fn closed(&mut self) {
        if !self.driver.is_finished() {
            let _ = (&mut self.driver).await;
        }
    }

    /// Runs a command or a query.
    ///
    /// # Errors
    /// It fails.
    pub async fn rows(&self, command: &str) -> Result<Vec<Row>, Error> {
        let response = self.client.simple_query(command).await;
        let rows = response.map_err(Error::Console)?.into_iter();
        let rows = rows.filter_map(|message| match message {
            SimpleQueryMessage::Row(row) => Some(Row(row)),
            _ => None,
        });
        Ok(rows.collect())
    }

    async fn databases(&self) -> Result<Vec<Row>, Error> {
        let mut databases = self.rows("SHOW DATABASES").await?;
        databases.retain(|row| row.get("name") != Some(ADMIN));
        Ok(databases)
    }

    /// Runs a command. Returns false if its error message contains `already`: PgBouncer has one
    /// SQLSTATE for all errors.
    async fn execute_once(&self, command: &str, already: &str) -> Result<bool, Error> {
        match self.client.batch_execute(command).await {
            Ok(()) => Ok(true),
            Err(error) => match error.as_db_error() {
                Some(response) if response.message().contains(already) => Ok(false),
                _ => Err(Error::Console(error)),
            },
        }
    }
}

fn numbers(rows: &[Row], column: &str) -> impl Iterator<Item = u32> {
    rows.iter()
        .filter_map(move |row| row.get(column)?.parse().ok())
}

fn sum(rows: &[Row], column: &str) -> u32 {
    numbers(rows, column).fold(0, u32::saturating_add)
}
