//! Chooses the database for the daemon's sessions, pg_rewind and slot synchronization.
//!
//! That is `postgres`, or `clusterd`, which the primary creates if `postgres` is dropped, closed or broken.
//! Other databases are used only temporarily, because a session prevents copying or dropping its
//! database.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_postgres::error::SqlState;

use crate::conf::conninfo;
use crate::options::Upstream;
use crate::server::processes;
use crate::session::{Session, Text};
use crate::{ConfigFiles, Error, Postgres, Sessions, StateDir, durable_file, limits};

const DEFAULT: &str = "postgres";
const FALLBACK: &str = "clusterd";
/// The databases that pg_hba.conf opens to other members, in order of preference.
pub(crate) const MAINTENANCE: [&str; 2] = [DEFAULT, FALLBACK];

/// Keeps the result of [`USABLE`], because without a session no database can be found.
const FILE: &str = "databases.json";

/// PostgreSQL waits five seconds for other sessions to leave a database.
const VACATE_FOR: Duration = Duration::from_secs(6);
/// A restore drops `postgres` and creates it again; that needs no fallback.
const CREATE_AFTER: Duration = Duration::from_secs(3);
/// Copying the template can take a checkpoint.
const CREATE_LIMIT: Duration = Duration::from_secs(300);

/// The preferred usable databases. A connection limit below 10 may leave no connections for the
/// members' roles; -2 marks an interrupted DROP DATABASE.
const USABLE: &str = "\
SELECT datname::text FROM pg_database \
WHERE datallowconn AND datconnlimit <> -2 AND (datname <> 'postgres' OR datconnlimit NOT BETWEEN 0 AND 9) \
ORDER BY array_position(ARRAY['postgres', 'clusterd', 'template1'], datname::text), oid LIMIT 8";

/// Whether a command that copies, renames, moves or drops this database waits for us to leave.
/// The first test avoids reading `pg_locks`, which briefly stops the lock manager.
const IS_WANTED: &str = "\
SELECT CASE WHEN EXISTS (SELECT FROM pg_stat_get_activity(NULL) WHERE state = 'active' \
    AND pid <> pg_backend_pid() AND strpos(lower(query COLLATE \"C\"), 'database') > 0) \
  THEN EXISTS (SELECT FROM pg_locks l JOIN pg_database d ON d.oid = l.objid \
    WHERE l.classid = 'pg_database'::regclass AND d.datname = current_database() \
    AND l.mode IN ('ShareLock', 'AccessExclusiveLock')) ELSE false END";

/// What is known about the server's databases.
#[derive(Default)]
pub(crate) struct Choice {
    /// The latest result of [`USABLE`].
    usable: Vec<String>,
    /// The databases in which sessions fail while they work in another.
    broken: BTreeSet<String>,
    /// The database that was left for a user's command, and when.
    vacated: Option<(String, Instant)>,
    /// Since when no maintenance database is usable.
    missing_since: Option<Instant>,
    /// The postmaster under which a login was seen waiting for a lock.
    pub blocked_postmaster: Option<i32>,
}

impl Choice {
    fn is_vacated(&self, name: &str) -> bool {
        let vacated = self.vacated.as_ref();
        vacated.is_some_and(|(vacated, at)| vacated == name && at.elapsed() < VACATE_FOR)
    }

    fn candidates(&self, retries_broken: bool) -> Vec<String> {
        let mut names = self.usable.clone();
        for name in [DEFAULT, FALLBACK, "template1"].map(str::to_owned) {
            if !names.contains(&name) {
                names.push(name);
            }
        }
        names.sort_by_key(|name| {
            let is_avoided = !retries_broken && self.broken.contains(name);
            (is_avoided, self.is_vacated(name))
        });
        names
    }

    fn working(&self) -> impl Iterator<Item = &String> {
        let usable = self.usable.iter();
        usable.filter(|name| !self.broken.contains(*name))
    }

    fn maintenance(&self) -> Option<&'static str> {
        let best = self.working().next()?;
        MAINTENANCE.into_iter().find(|name| name == best)
    }
}

impl Sessions {
    /// Opens a superuser session in the first database in which it works.
    pub(crate) async fn connect_with(&self, statement_limit: Duration) -> Result<Session, Error> {
        self.connect_to_best(statement_limit, false).await
    }

    pub(crate) async fn connect_to_best(
        &self,
        statement_limit: Duration,
        retries_broken: bool,
    ) -> Result<Session, Error> {
        let mut candidates = self.databases.choice.lock().candidates(retries_broken);
        // A blocked login keeps its connection slot even after we disconnect.
        let blocked = self.databases_with_blocked_login();
        candidates.retain(|name| !blocked.contains(name));
        let mut first_error = (!blocked.is_empty()).then_some(Error::LoginBlocked);
        let mut broken = BTreeSet::new();
        for name in candidates {
            let error = match self.connect_and_test(&name, statement_limit).await {
                Ok(session) => {
                    // Only now is it known that the faults are not the whole server's.
                    let mut choice = self.databases.choice.lock();
                    choice.broken.extend(broken);
                    choice.broken.remove(&name);
                    return Ok(session);
                }
                Err(error) => error,
            };
            match error.sql_state() {
                Some(
                    &SqlState::INVALID_CATALOG_NAME | &SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE,
                ) => {}
                Some(_) if error.fails_clients() => {
                    broken.insert(name);
                    first_error
                        .take_if(|first| first.sql_state().is_some() && !first.fails_clients());
                }
                _ => return Err(error),
            }
            first_error.get_or_insert(error);
        }
        Err(first_error.unwrap_or(Error::LoginBlocked))
    }

    /// An extension may load its library only for the first statement.
    pub(crate) async fn connect_and_test(
        &self,
        database: &str,
        limit: Duration,
    ) -> Result<Session, Error> {
        let session = self.connect_to(database, limit).await?;
        session.batch(limits::LOGIN, "SELECT").await?;
        Ok(session)
    }

    fn databases_with_blocked_login(&self) -> Vec<String> {
        let mut databases = self.databases.choice.lock();
        let Some(postmaster) = databases.blocked_postmaster else {
            return Vec::new();
        };
        let blocked = processes::blocked_logins(postmaster, &self.options.superuser);
        if blocked.is_empty() {
            databases.blocked_postmaster = None;
        }
        blocked
    }

    /// On a primary, creates the database `clusterd` if [`Postgres::review_databases`] found it
    /// necessary.
    ///
    /// # Errors
    /// The server could not create it.
    pub async fn ensure_maintenance_database(&self) -> Result<(), Error> {
        let missing_since = self.databases.choice.lock().missing_since;
        if missing_since.is_none_or(|since| since.elapsed() < CREATE_AFTER) {
            return Ok(());
        }
        self.databases.choice.lock().missing_since = None;
        let session = self.connect_with(CREATE_LIMIT).await?;
        let create = format!("CREATE DATABASE {FALLBACK} TEMPLATE template0");
        session.batch(CREATE_LIMIT, &create).await?;
        tracing::warn!("database {DEFAULT} is unavailable; created database {FALLBACK}");
        self.databases.choice.lock().missing_since = None;
        // In one transaction: a slot synchronization worker that is refused waits a minute.
        let replication = conninfo::quote_identifier(&self.options.replication.name);
        let restrict = format!(
            "REVOKE ALL ON DATABASE {FALLBACK} FROM PUBLIC; \
             GRANT CONNECT ON DATABASE {FALLBACK} TO {replication}"
        );
        session.batch(CREATE_LIMIT, &restrict).await
    }
}

/// The databases that the daemon can connect to.
#[derive(Clone, Default)]
pub(crate) struct Databases {
    pub(crate) choice: Arc<Mutex<Choice>>,
}

impl Databases {
    pub(crate) fn new(state_dir: &StateDir) -> Databases {
        let databases = Databases::default();
        databases.choice.lock().usable = state_dir.read_json(FILE);
        databases
    }

    /// The databases that the daemon avoids, because its sessions failed there.
    pub(crate) fn broken(&self) -> BTreeSet<String> {
        self.choice.lock().broken.clone()
    }

    /// Whether a long-lived session should reconnect to a better database.
    pub(crate) fn should_move(&self, session: &Session) -> bool {
        let databases = self.choice.lock();
        let best = databases.working().find(|name| !databases.is_vacated(name));
        best.is_some_and(|best| best != session.database())
    }

    pub(crate) fn maintenance(&self) -> &'static str {
        self.choice.lock().maintenance().unwrap_or(DEFAULT)
    }
}

impl Postgres {
    /// Moves the daemon's session if its database is closed or needed by a user's command.
    ///
    /// # Errors
    /// The server does not respond.
    pub async fn review_databases(&self) -> Result<(), Error> {
        let session = self.sessions().shared().await?;
        let limit = limits::STATEMENT;
        let rows = session.query(limit, USABLE, &[]).await?;
        let is_wanted: bool = session.query_one(limit, IS_WANTED, &[]).await?.get(0);
        let before = self.databases().maintenance();
        let usable: Vec<String> = rows.iter().map(|row| row.get::<_, Text>(0).0).collect();
        let is_new = {
            let mut databases = self.databases().choice.lock();
            let is_new = std::mem::replace(&mut databases.usable, usable.clone()) != usable;
            databases.broken.retain(|name| usable.contains(name));
            if is_wanted {
                databases.vacated = Some((session.database().to_owned(), Instant::now()));
            }
            databases.missing_since = match databases.maintenance() {
                Some(_) => None,
                None => databases.missing_since.or(Some(Instant::now())),
            };
            is_new
        };
        if self.databases().should_move(&session) {
            self.sessions().replace_shared().await?;
        }
        if self.databases().maintenance() != before && self.config().copies_logical_slots() {
            self.edit_config(|_| {}).await?;
        }
        if is_new {
            let json = serde_json::json!(usable).to_string();
            // Not `on_disk`, which would make a concurrent observation fail.
            let state_dir = self.state_dir().clone();
            durable_file::blocking(move || state_dir.write(FILE, json.as_bytes())).await??;
        }
        Ok(())
    }
}

impl ConfigFiles {
    /// The value of `primary_conninfo` for an upstream.
    pub fn primary_conninfo(&self, upstream: &Upstream) -> String {
        let mut conninfo = conninfo::streaming(&self.options, upstream);
        // The WAL receiver must reconnect while DNS fails. libpq uses the last occurrence of a key.
        let is_member = upstream.member.as_str() != cluster_core::base::remote_primary::REMOTE;
        if let Some(known) = self
            .resolved()
            .get(&upstream.host)
            .filter(|it| is_member && !it.is_empty())
        {
            let addresses: Vec<String> = known.iter().map(ToString::to_string).collect();
            let hosts = vec![upstream.host.as_str(); addresses.len()].join(",");
            conninfo += &format!(
                " host={} hostaddr='{}'",
                conninfo::quote_value(&hosts),
                addresses.join(",")
            );
        }
        let database = self.databases.maintenance();
        // Any change restarts the WAL receiver, and only slot synchronization uses the database.
        if database == DEFAULT || !self.copies_logical_slots() {
            return conninfo;
        }
        format!("{conninfo} dbname={}", conninfo::quote_value(database))
    }
}
