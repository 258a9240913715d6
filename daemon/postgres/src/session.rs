//! The daemon's sessions, isolated from the defaults of the cluster, its databases and its roles.
//!
//! All sessions use the Unix socket and `synchronous_commit = local`; otherwise they would wait
//! forever while `synchronous_standby_names` names no real standby. Every call has a timeout.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use cluster_core::TimelineId;
use cluster_core::features::planned_work::state::schedule::version_number;
use parking_lot::Mutex;
use tokio::time::error::Elapsed;
use tokio::time::timeout;
use tokio_postgres::types::{FromSql, ToSql, Type};
use tokio_postgres::{CancelToken, Client, Config, NoTls, Row, Statement};

use crate::Binaries;
use crate::sql::{OWN_PID, SWITCHOVER_STATEMENTS};
use crate::{Databases, Error, Major, PostgresOptions, Supervisor, limits};

/// Settings that any role may choose, in every supported version. Options in the startup packet
/// take precedence over configuration files, `ALTER DATABASE` and `ALTER ROLE`.
pub(crate) const USER_OPTIONS: &str = "\
-c role=none -c search_path=pg_catalog -c local_preload_libraries= \
-c default_transaction_isolation=read\\ committed -c default_transaction_read_only=off \
-c statement_timeout=0 -c lock_timeout=0 -c idle_in_transaction_session_timeout=0 \
-c synchronous_commit=local -c standard_conforming_strings=on";

/// The startup options of a superuser session. Its statements can contain password verifiers, so they
/// are neither logged nor tracked.
pub(crate) fn superuser_options(major: Major, statement_limit: Duration) -> String {
    let mut options = format!(
        "{USER_OPTIONS} -c statement_timeout={} -c lock_timeout=2000 \
         -c session_preload_libraries= -c exit_on_error=off -c lc_messages=C -c DateStyle=ISO \
         -c quote_all_identifiers=off -c jit=off -c max_parallel_workers_per_gather=0 \
         -c temp_file_limit=-1 -c client_min_messages=error -c log_statement=none \
         -c log_duration=off -c log_min_duration_statement=-1 -c log_min_duration_sample=-1 \
         -c log_transaction_sample_rate=0 -c pg_stat_statements.track=none",
        statement_limit.as_millis()
    );
    for (name, value) in major.session_overrides() {
        options += &format!(" -c {name}={value}");
    }
    options
}

/// A text column that need not be UTF-8: the names of roles and databases are stored in the
/// encoding of the database from which they were created.
pub(crate) struct Text(pub String);

impl FromSql<'_> for Text {
    fn from_sql(_: &Type, raw: &[u8]) -> Result<Self, Box<dyn std::error::Error + Sync + Send>> {
        Ok(Text(String::from_utf8_lossy(raw).into_owned()))
    }

    fn accepts(kind: &Type) -> bool {
        <String as FromSql>::accepts(kind)
    }
}

/// The limit for delivering a cancel request.
const CANCEL_LIMIT: Duration = Duration::from_secs(1);

/// Cancels the running statement of a session when it is dropped with its token.
struct CancelOnDrop(Option<CancelToken>);

impl CancelOnDrop {
    fn disarm(&mut self) {
        self.0 = None;
    }
}

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        if let Some(token) = self.0.take()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            runtime.spawn(async move {
                // If the request is lost, `statement_timeout` ends the statement.
                let _ = timeout(CANCEL_LIMIT, token.cancel_query(NoTls)).await;
            });
        }
    }
}

/// A database session. Dropping it disconnects.
pub(crate) struct Session {
    client: Client,
    database: String,
    /// The `server_version_num` that the server announced. `None` for a beta version.
    pub server_version: Option<u32>,
    /// A cache of prepared statements: the same few run many times per second.
    prepared: Mutex<HashMap<String, Statement>>,
    driver: tokio::task::JoinHandle<()>,
}

impl Drop for Session {
    fn drop(&mut self) {
        self.driver.abort();
    }
}

impl Session {
    /// Connects within `limit`.
    pub async fn open(config: &Config, limit: Duration) -> Result<Session, Error> {
        let (client, connection) = reply(limit, timeout(limit, config.connect(NoTls)).await)?;
        // A distribution suffix may follow: `15.18 (Debian 15.18-0+deb12u1)`.
        let server_version = connection
            .parameter("server_version")
            .and_then(|text| version_number(text.split_whitespace().next()?).ok());
        let driver = tokio::spawn(async move {
            // An error here closes the session, which its next user notices.
            let _ = connection.await;
        });
        Ok(Session {
            client,
            database: config.get_dbname().unwrap_or_default().to_owned(),
            server_version,
            prepared: Mutex::default(),
            driver,
        })
    }

    /// The database it is connected to.
    pub fn database(&self) -> &str {
        &self.database
    }

    /// Whether the connection has been closed.
    pub fn is_closed(&self) -> bool {
        self.client.is_closed()
    }

    /// Runs one statement and returns its rows.
    pub async fn query(
        &self,
        limit: Duration,
        statement: &str,
        parameters: &[&(dyn ToSql + Sync)],
    ) -> Result<Vec<Row>, Error> {
        let query_future = async {
            let prepared = self.prepared(statement).await?;
            self.client.query(&prepared, parameters).await
        };
        reply(limit, timeout(limit, query_future).await)
    }

    /// Like [`Session::query`], but dropping the future cancels the statement, which a mere
    /// disconnect does not. Not for the shared session: the request could hit a later statement.
    pub async fn query_cancelable(
        &self,
        limit: Duration,
        statement: &str,
        parameters: &[&(dyn ToSql + Sync)],
    ) -> Result<Vec<Row>, Error> {
        let mut cancel = CancelOnDrop(Some(self.client.cancel_token()));
        let result = self.query(limit, statement, parameters).await;
        cancel.disarm();
        result
    }

    async fn prepared(&self, text: &str) -> Result<Statement, tokio_postgres::Error> {
        let cached = self.prepared.lock().get(text).cloned();
        if let Some(statement) = cached {
            return Ok(statement);
        }
        let statement = self.client.prepare(text).await?;
        self.prepared
            .lock()
            .insert(text.to_owned(), statement.clone());
        Ok(statement)
    }

    /// Prepares statements for later use, skipping those that are already cached.
    pub async fn prepare(&self, limit: Duration, statements: &[&str]) -> Result<(), Error> {
        for statement in statements {
            reply(limit, timeout(limit, self.prepared(statement)).await)?;
        }
        Ok(())
    }

    /// Runs one statement that returns one row.
    pub async fn query_one(
        &self,
        limit: Duration,
        statement: &str,
        parameters: &[&(dyn ToSql + Sync)],
    ) -> Result<Row, Error> {
        let mut rows = self.query(limit, statement, parameters).await?;
        rows.pop().ok_or(Error::NoRow)
    }

    /// Runs statements without parameters.
    pub async fn batch(&self, limit: Duration, statements: &str) -> Result<(), Error> {
        reply(
            limit,
            timeout(limit, self.client.batch_execute(statements)).await,
        )
    }
}

type Login = tokio::task::JoinHandle<Result<Arc<Session>, Error>>;

/// Opens sessions on the local server, and runs single statements in a shared one.
#[derive(Clone)]
pub struct Sessions {
    pub(crate) options: Arc<PostgresOptions>,
    pub(crate) binaries: Binaries,
    supervisor: Arc<dyn Supervisor>,
    pub(crate) databases: Databases,
    shared: Arc<Mutex<Option<Arc<Session>>>>,
    /// The login of the next shared session.
    login: Arc<tokio::sync::Mutex<Option<Login>>>,
    /// Ends the logins in progress, because one of them waits for a lock.
    pub(crate) login_blocked: Arc<tokio::sync::Notify>,
    /// See [`crate::Postgres::is_late`].
    pub(crate) is_late: Arc<std::sync::atomic::AtomicBool>,
    login_time: Arc<Mutex<Duration>>,
    /// Commits have their own session, so that a slow disk does not keep the server from being observed.
    pub(crate) commits: Arc<Mutex<Option<Arc<Session>>>>,
    /// The version of the server that last accepted a session.
    server_version: Arc<Mutex<Option<u32>>>,
}

impl Sessions {
    pub(crate) fn new(
        options: &Arc<PostgresOptions>,
        binaries: &Binaries,
        supervisor: &Arc<dyn Supervisor>,
        databases: &Databases,
    ) -> Self {
        Self {
            options: Arc::clone(options),
            binaries: binaries.clone(),
            supervisor: Arc::clone(supervisor),
            databases: databases.clone(),
            shared: Arc::default(),
            login: Arc::default(),
            login_blocked: Arc::default(),
            commits: Arc::default(),
            login_time: Arc::default(),
            is_late: Arc::default(),
            server_version: Arc::default(),
        }
    }

    /// Prepares the statements of a switchover in advance. Repeated calls are free while the
    /// session lives.
    pub async fn prepare_switchover_statements(&self) -> Result<(), Error> {
        let session = self.shared().await?;
        session
            .prepare(limits::STATEMENT, SWITCHOVER_STATEMENTS)
            .await
    }

    /// Opens a session as superuser.
    pub(crate) async fn connect(&self) -> Result<Session, Error> {
        self.connect_with(Duration::from_secs(10)).await
    }

    /// Opens a session in a database; `statement_limit` is enforced by the server as well.
    pub(crate) async fn connect_to(
        &self,
        database: &str,
        statement_limit: Duration,
    ) -> Result<Session, Error> {
        let options = &self.options;
        let limit = limits::LOGIN;
        let mut config = Config::new();
        config
            .host_path(&options.socket_dir)
            .port(options.port)
            .user(&options.superuser)
            .dbname(database)
            .application_name("clusterd")
            .connect_timeout(limit)
            .options(superuser_options(self.binaries.major(), statement_limit));
        let began = tokio::time::Instant::now();
        let session = tokio::select! {
            session = Session::open(&config, limit) => session?,
            () = self.login_blocked.notified() => return Err(Error::LoginBlocked),
        };
        *self.login_time.lock() = began.elapsed();
        *self.server_version.lock() = session.server_version;
        Ok(session)
    }

    /// How long the last successful login took.
    pub(crate) fn login_time(&self) -> Duration {
        *self.login_time.lock()
    }

    /// The `server_version_num` of the server that last accepted a session.
    pub fn server_version(&self) -> Option<u32> {
        *self.server_version.lock()
    }

    /// The shared session, reconnected if it was lost. The login continues if the caller stops waiting,
    /// so a server whose logins take longer than an observation is still observed.
    pub(crate) async fn shared(&self) -> Result<Arc<Session>, Error> {
        let mut login = self.login.lock().await;
        loop {
            if let Some(session) = self.open_shared() {
                return Ok(session);
            }
            // An earlier caller's attempt may have reached a server that has since been restarted.
            let is_inherited = login.is_some();
            let attempt = login
                .get_or_insert_with(|| tokio::spawn(self.clone().log_in()))
                .await;
            *login = None;
            match attempt.unwrap_or(Err(Error::SqlTimedOut {
                limit: limits::LOGIN,
            })) {
                Ok(session) if is_inherited && session.is_closed() => {}
                Ok(session) => return Ok(Arc::clone(self.shared.lock().insert(session))),
                Err(error) if is_inherited && !error.is_refusal() => {}
                Err(error) => return Err(error),
            }
        }
    }

    fn open_shared(&self) -> Option<Arc<Session>> {
        self.shared
            .lock()
            .clone()
            .filter(|session| !session.is_closed())
    }

    /// Replaces the shared session. The old one stays if no connection slot is free.
    pub(crate) async fn replace_shared(&self) -> Result<(), Error> {
        let session = self.clone().log_in().await?;
        *self.shared.lock() = Some(session);
        Ok(())
    }

    async fn log_in(self) -> Result<Arc<Session>, Error> {
        let (session, limit) = (self.connect().await?, limits::LOGIN);
        // Well below the limit of an observation, so that a catalog lock is an error, not a hang.
        session.batch(limit, "SET lock_timeout = 50").await?;
        // On a busy host, every reply would otherwise wait for CPU behind all other sessions.
        match session.query_one(limit, OWN_PID, &[]).await {
            Ok(row) => self.supervisor.raise_priority(row.get(0)).await,
            Err(error) if error.is_refusal() => {}
            Err(error) => return Err(error),
        }
        Ok(Arc::new(session))
    }

    /// A new session, or the shared one if new ones fail.
    pub(crate) async fn new_or_shared(&self) -> Result<Arc<Session>, Error> {
        match self.connect().await {
            Err(error) if !error.is_timeout() => self.shared().await,
            connected => connected.map(Arc::new),
        }
    }

    /// Closes the shared session.
    pub(crate) fn close_shared(&self) {
        *self.shared.lock() = None;
    }

    /// Whether the next use of the shared session has to connect.
    pub(crate) fn is_shared_closed(&self) -> bool {
        self.open_shared().is_none()
    }

    /// Runs one statement in the shared session.
    pub(crate) async fn query(
        &self,
        limit: Duration,
        statement: &str,
        parameters: &[&(dyn ToSql + Sync)],
    ) -> Result<Vec<Row>, Error> {
        let session = self.shared().await?;
        session.query(limit, statement, parameters).await
    }

    /// Runs one statement that returns one row in the shared session.
    pub(crate) async fn query_one(
        &self,
        limit: Duration,
        statement: &str,
        parameters: &[&(dyn ToSql + Sync)],
    ) -> Result<Row, Error> {
        let session = self.shared().await?;
        session.query_one(limit, statement, parameters).await
    }
}

/// The result of a request that had `limit` to finish.
fn reply<T>(
    limit: Duration,
    result: Result<Result<T, tokio_postgres::Error>, Elapsed>,
) -> Result<T, Error> {
    let result = result.map_err(|_| Error::SqlTimedOut { limit })?;
    result.map_err(|source| Error::Sql {
        source: source.into(),
    })
}

/// An `int8` column that cannot be negative.
pub(crate) fn unsigned(value: i64) -> u64 {
    u64::try_from(value).unwrap_or(0)
}

/// The timeline in the first eight digits of a WAL file's name.
pub(crate) fn parse_timeline(hex: &str) -> Result<TimelineId, Error> {
    let timeline = u32::from_str_radix(hex, 16).map(TimelineId);
    timeline.map_err(|_| Error::ControlData {
        label: format!("timeline `{hex}`"),
    })
}
