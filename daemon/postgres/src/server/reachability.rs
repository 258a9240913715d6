//! Refuses TCP connections to a standby that is closed to clients.

use crate::{Error, Postgres, Postmaster};

impl Postgres {
    /// Refuses new TCP connections until the next reload or promotion, or until
    /// [`Postmaster::accept_connections`]. Returns false, and does nothing, if `is_wanted` no
    /// longer holds or the server does not listen yet.
    ///
    /// # Errors
    /// The guard or this host cannot do it.
    pub async fn refuse_connections(&self, is_wanted: impl Fn() -> bool) -> Result<bool, Error> {
        // Otherwise this could follow the reload that admits clients.
        let _lock = self.inner.change_lock.lock().await;
        Ok(is_wanted() && self.supervisor().refuse_connections().await?)
    }
}

impl Postmaster {
    /// Undoes [`Postgres::refuse_connections`].
    ///
    /// # Errors
    /// The guard is unreachable, or could not change the sockets.
    pub async fn accept_connections(&self) -> Result<(), Error> {
        Ok(self.supervisor.accept_connections().await?)
    }
}
