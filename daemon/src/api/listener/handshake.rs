//! Tells TLS from plain text on one port, and identifies the client.

use std::io;
use std::net::SocketAddr;

use rustls::pki_types::CertificateDer;
use rustls::server::Acceptor;
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::LazyConfigAcceptor;

use super::Connection;
use crate::sys::tls::{Port, Stream, Tls, log_refusal};

/// The first byte of a TLS handshake (RFC 8446, section 5.1). No HTTP request starts with it.
const TLS_HANDSHAKE: u8 = 22;

/// A socket from which nothing has been read.
pub(super) enum Accepted {
    Tcp(TcpStream, SocketAddr, Port),
    Local(UnixStream),
}

/// A connection that is ready for HTTP.
pub(super) struct Opened {
    pub(super) stream: Box<dyn Stream>,
    pub(super) connection: Connection,
    /// Set if the client has a valid certificate.
    pub(super) presented: Option<Presented>,
}

/// A client's certificate chain, kept to verify it again when the trusted CAs change.
pub(super) struct Presented {
    port: Port,
    server_name: Option<String>,
    chain: Vec<CertificateDer<'static>>,
}

impl Presented {
    pub(super) fn is_trusted(&self, tls: &Tls) -> bool {
        let server = tls.server(self.port, self.server_name.as_deref());
        server.is_some_and(|server| server.identify(&self.chain).is_some())
    }
}

/// Waits for the first byte and completes the handshake, if any. `None` if the client closed the
/// connection without sending anything, as a TCP health check does.
pub(super) async fn open(accepted: Accepted, tls: &Tls) -> io::Result<Option<Opened>> {
    let (socket, address, port) = match accepted {
        Accepted::Tcp(socket, address, port) => (socket, address, port),
        Accepted::Local(socket) => {
            let connection = Connection {
                is_local_socket: is_from_owner(&socket),
                ..Connection::default()
            };
            return Ok(Some(plain(Box::new(socket), connection)));
        }
    };
    // Fails only if the connection is already lost, which the next read reports.
    let _ = socket.set_nodelay(true);
    let mut first = [0];
    if !matches!(socket.peek(&mut first).await, Ok(1)) {
        return Ok(None);
    }
    // A port without plain text answers it with a TLS alert.
    if first[0] != TLS_HANDSHAKE && tls.serves_plain_text(port) {
        let connection = Connection {
            address: Some(address),
            ..Connection::default()
        };
        return Ok(Some(plain(Box::new(socket), connection)));
    }
    let opened = Box::pin(secure(socket, address, port, tls)).await?;
    Ok(Some(opened))
}

/// Whether the client is root or the daemon's own user. Both can already stop PostgreSQL with a
/// signal.
fn is_from_owner(socket: &UnixStream) -> bool {
    let owners = [0, nix::unistd::geteuid().as_raw()];
    let peer = socket.peer_cred();
    peer.is_ok_and(|peer| owners.contains(&peer.uid()))
}

fn plain(stream: Box<dyn Stream>, connection: Connection) -> Opened {
    Opened {
        stream,
        connection,
        presented: None,
    }
}

async fn secure(
    socket: TcpStream,
    address: SocketAddr,
    port: Port,
    tls: &Tls,
) -> io::Result<Opened> {
    let start = Box::pin(LazyConfigAcceptor::new(Acceptor::default(), socket)).await?;
    let server_name = start.client_hello().server_name().map(str::to_owned);
    let server = tls
        .server(port, server_name.as_deref())
        .ok_or_else(|| io::Error::other("this member has no TLS certificate"))?;
    let log = |error: &io::Error| log_refusal(&address.ip().to_string(), tls.has_external(), error);
    let accepted = Box::pin(start.into_stream(server.config())).await;
    let stream = accepted.inspect_err(log)?;
    let chain = stream.get_ref().1.peer_certificates();
    let chain = chain.unwrap_or_default().to_vec();
    let certificate = server.identify(&chain);
    // A resumed session skips verification, and its certificate may have expired since.
    if certificate.is_none() && server.requires_certificate() {
        return Err(io::Error::other("the client certificate is not valid"));
    }
    Ok(Opened {
        stream: Box::new(stream),
        presented: certificate.is_some().then_some(Presented {
            port,
            server_name,
            chain,
        }),
        connection: Connection {
            address: Some(address),
            is_local_socket: false,
            is_tls: true,
            certificate,
        },
    })
}
