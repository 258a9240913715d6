//! Finds the databases in which new sessions fail while they work in others.

use std::collections::{BTreeMap, BTreeSet};

use tokio_postgres::error::SqlState;

use super::processes;
use crate::session::Text;
use crate::supervisor::ServerProcess;
use crate::yielding::RAW_DATABASE_NAME;
use crate::{Error, Postgres, limits};

/// Follows `SELECT name,`. Has the libraries that every role's sessions in each database load. No client
/// encoding of ours can be converted to `MULE_INTERNAL`.
const DATABASES: &str = "\
coalesce((SELECT substr(item, strpos(item, '=') + 1) FROM pg_db_role_setting, unnest(setconfig) item \
  WHERE setrole = 0 AND setdatabase IN (0, d.oid) AND starts_with(item, 'session_preload_libraries=') \
  ORDER BY setdatabase DESC LIMIT 1), '') FROM pg_database d \
WHERE datallowconn AND datconnlimit <> -2 AND pg_encoding_to_char(encoding) <> 'MULE_INTERNAL'";

/// One pass tests a tenth of the databases, but at most this many.
const MAX_PER_PASS: usize = 4;
/// Beyond this many failing databases, no further one is looked for.
const MAX_FAILING: usize = 8;

/// Tests one database after another, and the suspect ones every time.
pub struct DatabaseProbe {
    postgres: Postgres,
    turn: usize,
    /// The error of each database whose latest conclusive test failed.
    pub failing: BTreeMap<String, String>,
    /// The databases in which a login may still wait for a lock, and keep its connection slot.
    waiting: BTreeSet<String>,
}

impl DatabaseProbe {
    /// Starts without any results.
    pub fn new(postgres: &Postgres) -> Self {
        DatabaseProbe {
            postgres: postgres.clone(),
            turn: 0,
            failing: BTreeMap::new(),
            waiting: BTreeSet::new(),
        }
    }

    /// Runs one pass, and returns those of the `suspects` that work here.
    ///
    /// # Errors
    /// The databases could not be listed. The earlier results remain.
    pub async fn run(&mut self, suspects: &BTreeSet<String>) -> Result<BTreeSet<String>, Error> {
        let (sessions, databases) = (self.postgres.sessions(), self.postgres.databases());
        let query = format!("SELECT {RAW_DATABASE_NAME}, {DATABASES}");
        let rows = sessions.query(limits::STATEMENT, &query, &[]).await?;
        // Our client library cannot log in to a database whose name is not UTF-8.
        let all = BTreeMap::from_iter(rows.iter().filter_map(|row| {
            Some((String::from_utf8(row.get(0)).ok()?, row.get::<_, Text>(1).0))
        }));
        self.failing.retain(|name, _| all.contains_key(name));
        if !self.waiting.is_empty()
            && let ServerProcess::Running { pid, .. } = self.postgres.postmaster().process().await?
        {
            let blocked = processes::blocked_logins(pid, &self.postgres.options().superuser);
            self.waiting.retain(|name| blocked.contains(name));
        }
        let mut due = databases.broken();
        due.extend(suspects.iter().chain(self.failing.keys()).cloned());
        if self.failing.len() < MAX_FAILING {
            // No client uses this one.
            let names = all.keys().filter(|name| *name != "template1");
            let count = all.len().div_ceil(10).min(MAX_PER_PASS);
            let first = self.turn % names.clone().count().max(1);
            due.extend(names.cycle().skip(first).take(count).cloned());
            self.turn = first + count;
        }
        let mut working = BTreeSet::new();
        for name in due {
            let Some(libraries) = all.get(&name).filter(|_| !self.waiting.contains(&name)) else {
                continue;
            };
            let login = async {
                let session = sessions.connect_and_test(&name, limits::STATEMENT).await?;
                session.load(libraries).await
            };
            match login.await {
                Ok(()) => {
                    self.failing.remove(&name);
                    working.extend(suspects.get(&name).cloned());
                }
                Err(error) if error.is_timeout() => drop(self.waiting.insert(name)),
                Err(error) if is_broken(&error) => {
                    self.failing.insert(name, error.server_message());
                }
                Err(_) => {}
            }
        }
        Ok(working)
    }
}

/// A database that is listed but "does not exist" lacks its directory.
fn is_broken(error: &Error) -> bool {
    let state = error.sql_state();
    state == Some(&SqlState::INVALID_CATALOG_NAME) || state.is_some() && error.fails_clients()
}
