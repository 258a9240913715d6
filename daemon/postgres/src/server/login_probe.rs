//! Finds out what a new client would get from the server.

use std::time::Duration;

use cluster_core::features::settings::libraries::split;
use postgres_protocol::escape::escape_literal;
use tokio::time::timeout;

use super::processes;
use crate::session::Session;
use crate::supervisor::ServerProcess;
use crate::{Error, Postgres, limits};

/// How often a login that waits is checked. A postmaster that cannot accept it sends no error.
const ACCEPT_INTERVAL: Duration = Duration::from_secs(1);

/// The result of a new login and its first statement. Each text is the server's error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Login {
    /// It works in at least one database.
    Works,
    /// It fails in every database that was tried, and would for a client.
    Fails(String),
    /// It is refused for a reason that concerns only the daemon, or would follow the clients to
    /// another member.
    Refused(String),
    /// There is no result yet.
    Slow,
}

impl Postgres {
    /// Opens and closes a session, and finds out whether a broken database works again.
    pub async fn probe_login(&self) -> Login {
        let Ok(ServerProcess::Running { pid, .. }) = self.postmaster().process().await else {
            return Login::Slow;
        };
        let mut login = Box::pin(self.log_in_like_client());
        let result = loop {
            if let Ok(result) = timeout(ACCEPT_INTERVAL, &mut login).await {
                break result;
            }
            if processes::is_out_of_descriptors(pid) {
                return Login::Fails("the postmaster has run out of file descriptors".to_owned());
            }
        };
        match result.map_err(|error| self.sessions().explain_timeout(pid, error)) {
            Ok(()) => Login::Works,
            Err(error) if error.is_timeout() => Login::Slow,
            Err(error) if error.fails_clients() => Login::Fails(error.server_message()),
            Err(error) => Login::Refused(cluster_host::error_chain(&error)),
        }
    }

    /// The daemon's sessions skip the libraries that every client's loads.
    async fn log_in_like_client(&self) -> Result<(), Error> {
        let limit = limits::STATEMENT;
        let session = self.sessions().connect_to_best(limit, true).await?;
        let parameters = self.config().user_parameters(&self.config().inputs());
        let libraries = parameters.get("session_preload_libraries");
        session.load(libraries.map_or("", String::as_str)).await
    }
}

impl Session {
    /// Loads a value of `session_preload_libraries`.
    pub(super) async fn load(&self, libraries: &str) -> Result<(), Error> {
        for library in split(libraries) {
            let load = format!("LOAD {}", escape_literal(library));
            self.batch(limits::STATEMENT, &load).await?;
        }
        Ok(())
    }
}
