//! Finds and signals the server's processes, without SQL.

use std::sync::Arc;
use std::time::Duration;

use nix::sys::signal::Signal;
use tokio::time::timeout;

use crate::server::processes;
use crate::{Error, ServerProcess, Supervisor, limits};

/// The server's processes, as their supervisor reports them.
#[derive(Clone)]
pub struct Postmaster {
    pub(crate) supervisor: Arc<dyn Supervisor>,
}

impl Postmaster {
    pub(crate) fn new(supervisor: &Arc<dyn Supervisor>) -> Self {
        Self {
            supervisor: Arc::clone(supervisor),
        }
    }

    /// Sends `SIGKILL` to the postmaster, without telling the guard or the member loop.
    ///
    /// # Errors
    /// The server is not running.
    pub async fn crash(&self) -> Result<(), Error> {
        let ServerProcess::Running { pid, .. } = self.process().await? else {
            let why = "there is no postmaster".to_owned();
            return Err(Error::NotRunning { why });
        };
        processes::signal(pid, Signal::SIGKILL);
        Ok(())
    }

    /// Fails unless no process of this server exists.
    pub(crate) async fn require_stopped(&self) -> Result<(), Error> {
        match self.process().await? {
            ServerProcess::None => Ok(()),
            ServerProcess::Running { .. } | ServerProcess::Ending { .. } => Err(Error::IsRunning),
        }
    }

    /// The process state from the supervisor, with the statement timeout.
    pub(crate) async fn process(&self) -> Result<ServerProcess, Error> {
        self.process_within(limits::STATEMENT).await
    }

    /// The process state from the supervisor.
    pub(crate) async fn process_within(&self, limit: Duration) -> Result<ServerProcess, Error> {
        timeout(limit, self.supervisor.status())
            .await
            .map_err(|_| Error::TimedOut {
                what: "querying clusterd-guard",
                limit,
            })?
            .map_err(Error::from)
    }

    /// Terminates the clients' logins in progress. They use the `pg_hba.conf` that was loaded when
    /// they connected, and `pg_stat_activity` does not show them yet.
    pub(crate) async fn terminate_logins(&self, superuser: &str) -> Result<(), Error> {
        if let ServerProcess::Running { pid, .. } = self.process().await? {
            for login in processes::logins(pid, superuser) {
                processes::signal(login, Signal::SIGTERM);
            }
        }
        Ok(())
    }

    /// Terminates up to `max_count` client sessions by signal, idle ones first.
    pub(crate) async fn terminate_clients(&self, max_count: usize) -> Result<(), Error> {
        let ServerProcess::Running { pid, .. } = self.process().await? else {
            return Ok(());
        };
        for client in processes::clients(pid).into_iter().take(max_count) {
            processes::signal(client, Signal::SIGTERM);
        }
        Ok(())
    }
}
