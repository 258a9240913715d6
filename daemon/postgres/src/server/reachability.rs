//! Makes a server that is closed to clients look unavailable to them. `pg_hba.conf` would tell them
//! that they are not authorized, which no driver retries. Safety does not depend on this.

use nix::fcntl::AT_FDCWD;
use nix::sys::stat::{FchmodatFlags, Mode, fchmodat};

use crate::{Error, Postgres};

/// The mode of the Unix-domain socket that admits only the superuser.
const SOCKET_CLOSED: Mode = Mode::S_IRWXU;

/// What happens to a client's new TCP connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reachability {
    /// It reaches the server.
    Open,
    /// It waits, and is reset when the server opens or after a second.
    Held,
    /// It is refused, and so is a member's. libpq then tries the next host.
    Refused,
}

impl Postgres {
    /// Sets the reachability that `wanted` returns, which no change of the configuration can outdate.
    /// Returns false if the server does not listen yet. A reload replaces `Refused` by one of the
    /// others.
    ///
    /// # Errors
    /// The guard or this host cannot do it.
    pub async fn set_reachability(&self, wanted: impl Fn() -> Reachability) -> Result<bool, Error> {
        let _lock = self.inner.change_lock.lock().await;
        match wanted() {
            Reachability::Open => self.accept_connections().await.map(|()| true),
            Reachability::Held => self.hold_connections().await,
            Reachability::Refused => {
                let is_closed = self.config().is_closed_to_clients();
                self.set_socket_mode(if is_closed {
                    SOCKET_CLOSED
                } else {
                    self.open_mode()
                })?;
                let refused = self.supervisor().refuse_connections().await;
                if refused.is_err() && is_closed {
                    // This needs fewer privileges.
                    self.hold_connections().await?;
                }
                Ok(refused?)
            }
        }
    }

    pub(crate) async fn hold_connections(&self) -> Result<bool, Error> {
        let admitted = self.config().replication_sources();
        let is_held = self.supervisor().hold_connections(&admitted).await;
        // The postmaster creates this socket last.
        let has_socket = self.set_socket_mode(SOCKET_CLOSED)?;
        Ok(is_held? && has_socket)
    }

    pub(crate) async fn accept_connections(&self) -> Result<(), Error> {
        let accepted = self.supervisor().accept_connections().await;
        self.set_socket_mode(self.open_mode())?;
        Ok(accepted?)
    }

    fn open_mode(&self) -> Mode {
        Mode::from_bits_truncate(self.options().socket_mode)
    }

    /// Returns whether the socket exists.
    fn set_socket_mode(&self, mode: Mode) -> Result<bool, Error> {
        let options = self.options();
        let path = options
            .socket_dir
            .join(format!(".s.PGSQL.{}", options.port));
        let changed = fchmodat(AT_FDCWD, &path, mode, FchmodatFlags::NoFollowSymlink);
        let changed = cluster_host::files::if_exists(changed.map_err(Into::into));
        Ok(changed
            .map_err(Error::file("change the mode of", &path))?
            .is_some())
    }
}
