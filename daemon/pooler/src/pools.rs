//! What the console shows about pool modes, and the clients that find no server connection.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cluster_core::features::endpoint::state::pool_mode::PoolMode;
use tokio::time::Instant;

use crate::console::{Error, Row, Session};
use crate::logins;

/// The least time between two looks at a queue.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(900);

/// A pool's database and role. A name that is not UTF-8 is empty.
type PoolName = [String; 2];

fn pool_name(row: &Row) -> PoolName {
    ["database", "user"].map(|column| row.get(column).unwrap_or_default().to_owned())
}

/// The process IDs of the server connections that are in use.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Backends {
    /// Those that a client has for one transaction. A pause frees them.
    pub transactions: Vec<u32>,
    /// Those that a client keeps until it disconnects, whether or not it is in a transaction.
    pub sessions: Vec<u32>,
}

impl Session {
    /// The pool mode of a generated configuration, as the running PgBouncer has it.
    pub(crate) async fn pool_mode(&self) -> Result<PoolMode, Error> {
        if self.setting("pool_mode").await?.as_deref() == Some("transaction") {
            return Ok(PoolMode::Transaction);
        }
        let users = self.rows("SHOW USERS").await?;
        let users = users
            .iter()
            .filter(|row| row.get("pool_mode") == Some("transaction"));
        let names = users.filter_map(|row| row.get("name").map(str::to_owned));
        Ok(PoolMode::Session {
            transaction_roles: names.collect(),
        })
    }

    /// The server connections that are in use.
    ///
    /// # Errors
    /// A command fails.
    pub async fn backends(&self) -> Result<Backends, Error> {
        let servers = self.rows("SHOW SERVERS").await?;
        let (session_pools, mut backends) = (self.session_pools().await?, Backends::default());
        for row in &servers {
            let list = match session_pools.contains_key(&pool_name(row)) {
                true => &mut backends.sessions,
                false => &mut backends.transactions,
            };
            if row.get("state") == Some("active") {
                list.extend(row.get("remote_pid").and_then(|it| it.parse::<u32>().ok()));
            }
        }
        Ok(backends)
    }

    /// Disconnects each client that has a session as soon as it is outside a transaction. Otherwise
    /// a graceful shutdown of PgBouncer waits for idle clients.
    ///
    /// # Errors
    /// A command fails.
    pub async fn prepare_shutdown(&self) -> Result<(), Error> {
        if self.backends().await?.sessions.is_empty() {
            return Ok(());
        }
        self.rows("SET server_fast_close = 1").await?;
        self.rows("RECONNECT").await.map(drop)
    }

    async fn setting(&self, name: &str) -> Result<Option<String>, Error> {
        let config = self.rows("SHOW CONFIG").await?;
        let row = config.iter().find(|row| row.get("key") == Some(name));
        Ok(row.and_then(|it| it.get("value")).map(str::to_owned))
    }

    async fn session_pools(&self) -> Result<BTreeMap<PoolName, Row>, Error> {
        let pools = self.rows("SHOW POOLS").await?.into_iter();
        let pools = pools.filter(|row| row.get("pool_mode") == Some("session"));
        Ok(pools.map(|row| (pool_name(&row), row)).collect())
    }

    /// The queues of the session pools that have sessions. In any other, PgBouncer passes the
    /// server's refusal on by itself, or the server is down and clients should wait.
    async fn queues(&self) -> Result<BTreeMap<PoolName, Queue>, Error> {
        let mut pools = self.session_pools().await?;
        pools.retain(|_, row| {
            ["sv_active", "cl_waiting"]
                .iter()
                .all(|it| row.get(it) != Some("0"))
        });
        if pools.is_empty() {
            return Ok(BTreeMap::new());
        }
        let number = |text: Option<&str>| text.and_then(|it| it.parse::<u32>().ok());
        let size = number(self.setting("default_pool_size").await?.as_deref());
        let queue = |row: &Row| Queue {
            has_room: number(row.get("sv_active")) < size,
            ..Queue::default()
        };
        let mut queues =
            BTreeMap::from_iter(pools.into_iter().map(|(name, row)| (name, queue(&row))));
        for (command, state) in [("SHOW CLIENTS", "waiting"), ("SHOW SERVERS", "new")] {
            for row in self.rows(command).await? {
                if row.get("state") == Some(state)
                    && let (Some(queue), Some(id)) =
                        (queues.get_mut(&pool_name(&row)), row.get("id"))
                {
                    match state {
                        "new" => queue.login = Some(id.to_owned()),
                        _ => queue.clients.push(id.to_owned()),
                    }
                }
            }
        }
        Ok(queues)
    }
}

/// The clients of one pool that wait for a session.
#[derive(Clone, Debug, Default)]
struct Queue {
    /// In the order in which they are served.
    clients: Vec<String>,
    /// The server login in progress. A pool makes one at a time.
    login: Option<String>,
    /// Whether the pool may open another connection, so that only the server can stand in the way.
    has_room: bool,
    /// The clients that have found no session since the previous look.
    unserved: BTreeSet<String>,
}

impl Queue {
    /// Compares the queue with the previous look. Returns the clients that are unserved twice in a row.
    fn follow(&mut self, before: &Queue) -> Vec<String> {
        let is_full = self.login.is_none() && before.login.is_none();
        // A login that succeeds serves the first client. One that is merely slow stays the same.
        let is_refused =
            self.login != before.login && self.clients.first() == before.clients.first();
        if is_full || is_refused {
            let earlier: BTreeSet<&String> = before.clients.iter().collect();
            let waiting = self.clients.iter().filter(|it| earlier.contains(it));
            self.unserved = waiting.cloned().collect();
        }
        self.unserved
            .intersection(&before.unserved)
            .cloned()
            .collect()
    }
}

/// Gives an error to the clients that find no session while the primary serves.
///
/// PgBouncer would let them wait as long as for a new primary. Its limit on clients does not cover a
/// server whose connections are used up by others, or a role's or a database's `CONNECTION LIMIT`.
#[derive(Default)]
pub(crate) struct Overflow {
    last: Option<(Instant, BTreeMap<PoolName, Queue>)>,
}

impl Overflow {
    /// Takes another look at the queues, if one is due.
    pub async fn refuse(&mut self, session: &Session) -> Result<(), Error> {
        if matches!(&self.last, Some((at, _)) if at.elapsed() < SAMPLE_INTERVAL) {
            return Ok(());
        }
        let before = self.last.take().map(|(_, all)| all).unwrap_or_default();
        let mut queues = session.queues().await?;
        for (name, queue) in &mut queues {
            let unserved = before.get(name).map(|it| queue.follow(it));
            let [database, role] = name;
            if queue.has_room && !queue.unserved.is_empty() && !database.is_empty() {
                // PgBouncer passes on the server's error only until a pool's first login, and this
                // makes the next login the first. A name that it cannot parse leaves the other way.
                logins::finish(session).await?;
                let name = database.replace('"', "\"\"");
                let _ = session.rows(&format!("RECONNECT \"{name}\"")).await;
            }
            let mut clients = 0;
            for id in unserved.iter().flatten() {
                clients += usize::from(session.kill_client(Some(id)).await?);
            }
            if clients > 0 {
                tracing::warn!(
                    database,
                    role,
                    clients,
                    "disconnected clients of PgBouncer that found no free server connection"
                );
            }
        }
        self.last = Some((Instant::now(), queues));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each look has the waiting clients as letters, and the login in progress as a digit.
    fn refused(looks: [&str; 3]) -> String {
        let [first, mut second, mut third] = looks.map(|text| Queue {
            clients: text
                .matches(char::is_alphabetic)
                .map(str::to_owned)
                .collect(),
            login: text.matches(char::is_numeric).next().map(str::to_owned),
            ..Queue::default()
        });
        assert!(second.follow(&first).is_empty());
        third.follow(&second).concat()
    }

    #[test]
    fn clients_are_refused_only_if_no_login_is_going_to_serve_them() {
        assert_eq!(refused(["ab", "abc", "bcd"]), "b", "a full pool");
        assert_eq!(refused(["a1", "a2", "ab"]), "a", "a full server");
        assert_eq!(refused(["ab1", "ab1", "ab1"]), "", "a slow login");
        assert_eq!(refused(["abc1", "bc2", "c3"]), "", "a backlog");
    }
}
