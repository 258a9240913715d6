//! The accept loop of the HTTP port, the gRPC port and the admin socket.
//!
//! Clients cannot use up the daemon's descriptors: each listener has a connection limit, and makes
//! room for a new connection by closing an idle one.

pub(super) mod deadline;
mod handshake;
mod pool;
mod requests;
mod session;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rustix::process::{Resource, getrlimit};
use tokio::net::{TcpListener, UnixListener};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::sys::tls::{ClientCertificate, Port, Tls};
use handshake::Accepted;
use pool::Pool;
use session::Sessions;

pub use pool::{Counts, DropReason};
pub(super) use requests::Routes;

/// How long open HTTP connections may take to finish at shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);
/// The pause after a failed `accept`, which would otherwise fail again at once.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);
/// The minimum time between two warnings of one listener.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// The connection limit of the admin socket.
const MAX_LOCAL_CONNECTIONS: usize = 32;

/// The connection counts of this process, in the order of `Kind`.
pub static COUNTS: [Counts; 3] = [
    Counts::new("http"),
    Counts::new("grpc"),
    Counts::new("local"),
];

/// The connection on which a request arrived. Every request carries it as an extension.
#[derive(Clone, Debug, Default)]
pub struct Connection {
    /// The client's address; `None` on the admin socket.
    pub address: Option<SocketAddr>,
    /// Whether root or the daemon's user has connected to the admin socket.
    pub is_local_socket: bool,
    /// Whether the connection uses TLS.
    pub is_tls: bool,
    /// The client's certificate, if it was valid when the connection was opened.
    pub certificate: Option<ClientCertificate>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Http,
    Grpc,
    Local,
}

/// A bound socket.
pub(super) enum Listener {
    Tcp(TcpListener, Port),
    Local(UnixListener),
}

impl Listener {
    fn kind(&self) -> Kind {
        match self {
            Listener::Tcp(_, Port::Http) => Kind::Http,
            Listener::Tcp(_, Port::Grpc) => Kind::Grpc,
            Listener::Local(_) => Kind::Local,
        }
    }

    /// Serves `routes` until `shutdown` is true.
    pub(super) async fn serve(self, routes: Routes, tls: Tls, shutdown: watch::Receiver<bool>) {
        let kind = self.kind();
        let mut limit = pool::connection_limit(getrlimit(Resource::Nofile).current);
        if kind == Kind::Local {
            limit = MAX_LOCAL_CONNECTIONS.min(limit / 4);
        }
        let pool = Pool::new(limit, &COUNTS[kind as usize]);
        let sessions = Arc::new(Sessions::new(kind, routes, tls, pool.counts));
        tokio::select! {
            () = self.accept_all(&pool, &sessions) => {}
            () = stopped(shutdown) => {}
        }
        drop(self);
        // Watch streams never end on their own, so gRPC connections are not drained. They are
        // served until the process exits.
        if kind == Kind::Http {
            sessions.draining.send_replace(true);
            let _ = tokio::time::timeout(DRAIN_TIMEOUT, sessions.draining.closed()).await;
        }
    }

    async fn accept_all(&self, pool: &Arc<Pool>, sessions: &Arc<Sessions>) {
        let listener = pool.counts.name;
        let mut warned_at = None;
        loop {
            let accepted = match self.accept().await {
                Ok(accepted) => accepted,
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => continue,
                Err(error) => {
                    if is_time_to_warn(&mut warned_at) {
                        tracing::warn!(%error, listener, "could not accept a connection");
                    }
                    // The usual cause is that the process or the host has no descriptors left.
                    pool.evict_idle();
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                    continue;
                }
            };
            let was_full = pool.is_full();
            if let Some(slot) = pool.admit() {
                tokio::spawn(Arc::clone(sessions).run(accepted, slot));
            }
            if was_full {
                if is_time_to_warn(&mut warned_at) {
                    let limit = pool.counts.limit();
                    tracing::warn!(
                        listener,
                        limit,
                        "the connection limit is reached; closing idle connections"
                    );
                }
                pool.wait_for_evicted().await;
            }
        }
    }

    async fn accept(&self) -> io::Result<Accepted> {
        match self {
            Listener::Tcp(listener, port) => {
                let (socket, address) = listener.accept().await?;
                Ok(Accepted::Tcp(socket, address, *port))
            }
            Listener::Local(listener) => Ok(Accepted::Local(listener.accept().await?.0)),
        }
    }
}

fn is_time_to_warn(warned_at: &mut Option<Instant>) -> bool {
    let is_time = warned_at.is_none_or(|time| time.elapsed() >= WARNING_INTERVAL);
    if is_time {
        *warned_at = Some(Instant::now());
    }
    is_time
}

async fn stopped(mut shutdown: watch::Receiver<bool>) {
    // A dropped sender means that the runtime has exited, so stop in that case too.
    let _ = shutdown.wait_for(|stop| *stop).await;
}

#[cfg(test)]
mod site_tests;
#[cfg(test)]
mod tests;
