//! Finds the databases in which new sessions fail while they work in others.

use std::collections::{BTreeMap, BTreeSet};

use tokio_postgres::error::SqlState;

use super::processes;
use crate::supervisor::ServerProcess;
use crate::{Error, Postgres, limits};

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
        // Our client library cannot log in to a database whose name is not UTF-8.
        let names = sessions.connectable_databases().await?.into_iter();
        let names = Vec::from_iter(names.filter_map(|name| String::from_utf8(name).ok()));
        self.failing.retain(|name, _| names.contains(name));
        if !self.waiting.is_empty()
            && let ServerProcess::Running { pid, .. } = self.postgres.postmaster().process().await?
        {
            let blocked = processes::blocked_logins(pid, &self.postgres.options().superuser);
            self.waiting.retain(|name| blocked.contains(name));
        }
        let mut due = databases.broken();
        due.extend(suspects.iter().chain(self.failing.keys()).cloned());
        // `Postgres::probe_login` tests the daemon's own database, and a session keeps a template from
        // being copied.
        let is_other = |name: &&String| *name != databases.maintenance() && *name != "template1";
        let others = Vec::from_iter(names.iter().filter(is_other));
        if !others.is_empty() && self.failing.len() < MAX_FAILING {
            self.turn = (self.turn + 1) % others.len();
            due.insert(others[self.turn].clone());
        }
        due.retain(|name| names.contains(name) && !self.waiting.contains(name));
        let mut working = BTreeSet::new();
        for name in due {
            match sessions.connect_and_test(&name, limits::STATEMENT).await {
                Ok(_) => {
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
