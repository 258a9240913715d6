//! Finds the databases in which new sessions fail while they work in others.

use std::collections::{BTreeMap, BTreeSet};

use tokio_postgres::error::SqlState;

use super::processes;
use crate::session::Text;
use crate::supervisor::ServerProcess;
use crate::yielding::{RAW_DATABASE_NAME, TESTABLE_DATABASES};
use crate::{Error, Postgres, limits};

/// The libraries that every role's sessions in the database `d` load.
const LIBRARIES: &str = "\
coalesce((SELECT substr(item, strpos(item, '=') + 1) FROM pg_db_role_setting, unnest(setconfig) item \
  WHERE setrole = 0 AND setdatabase IN (0, d.oid) AND starts_with(item, 'session_preload_libraries=') \
  ORDER BY setdatabase DESC LIMIT 1), '')";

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
    /// The databases could not be listed, or a login hangs. The earlier results remain, and the next
    /// pass tests the same databases.
    pub async fn run(&mut self, suspects: &BTreeSet<String>) -> Result<BTreeSet<String>, Error> {
        let (sessions, databases) = (self.postgres.sessions(), self.postgres.databases());
        let query = format!("SELECT {RAW_DATABASE_NAME}, {LIBRARIES} {TESTABLE_DATABASES}");
        let rows = sessions.query(limits::STATEMENT, &query, &[]).await?;
        // Our client library cannot log in to a database whose name is not UTF-8.
        let all = BTreeMap::from_iter(rows.iter().filter_map(|row| {
            Some((String::from_utf8(row.get(0)).ok()?, row.get::<_, Text>(1).0))
        }));
        self.failing.retain(|name, _| all.contains_key(name));
        if !self.waiting.is_empty() {
            let blocked = self.blocked_logins().await?;
            self.waiting.retain(|name| blocked.contains(name));
        }
        let (mut due, mut next_turn) = (databases.broken(), self.turn);
        due.extend(suspects.iter().chain(self.failing.keys()).cloned());
        if self.failing.len() < MAX_FAILING {
            // No client uses this one.
            let names = all.keys().filter(|name| *name != "template1");
            let count = all.len().div_ceil(10).min(MAX_PER_PASS);
            let first = self.turn % names.clone().count().max(1);
            due.extend(names.cycle().skip(first).take(count).cloned());
            next_turn = first + count;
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
                Err(error) if error.is_timeout() => {
                    if !self.blocked_logins().await?.contains(&name) {
                        return Err(error);
                    }
                    self.waiting.insert(name);
                }
                Err(error) if is_broken(&error) => {
                    self.failing.insert(name, error.server_message());
                }
                Err(_) => {}
            }
        }
        self.turn = next_turn;
        Ok(working)
    }

    /// The databases in which a login of ours waits for a lock.
    async fn blocked_logins(&self) -> Result<Vec<String>, Error> {
        let superuser = &self.postgres.options().superuser;
        Ok(match self.postgres.postmaster().process().await? {
            ServerProcess::Running { pid, .. } => processes::blocked_logins(pid, superuser),
            ServerProcess::None | ServerProcess::Ending { .. } => Vec::new(),
        })
    }
}

/// A database that is listed but "does not exist" lacks its directory.
fn is_broken(error: &Error) -> bool {
    let state = error.sql_state();
    state == Some(&SqlState::INVALID_CATALOG_NAME) || state.is_some() && error.fails_clients()
}
