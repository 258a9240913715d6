//! Records whether an HTTPS client presented a certificate.
//!
//! A certificate that is not signed by the CA already fails the handshake.

use std::future::Future;
use std::io;
use std::pin::Pin;

use axum::Extension;
use axum::middleware::AddExtension;
use axum_server::accept::Accept;
use axum_server::tls_rustls::RustlsAcceptor;
use tokio::io::{AsyncRead, AsyncWrite};
use tower::Layer as _;

/// Request extension: whether the connection has a client certificate.
#[derive(Clone, Copy, Debug)]
pub struct HasClientCert(pub bool);

/// A TLS acceptor that attaches [`HasClientCert`] to every request.
#[derive(Clone, Debug)]
pub struct ClientCertAcceptor(pub RustlsAcceptor);

type Accepted<Stream, Service> = io::Result<(Stream, AddExtension<Service, HasClientCert>)>;

impl<I, S> Accept<I, S> for ClientCertAcceptor
where
    I: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    S: Send + 'static,
{
    type Stream = <RustlsAcceptor as Accept<I, S>>::Stream;
    type Service = AddExtension<S, HasClientCert>;
    type Future = Pin<Box<dyn Future<Output = Accepted<Self::Stream, S>> + Send>>;

    fn accept(&self, stream: I, service: S) -> Self::Future {
        let accepting = self.0.accept(stream, service);
        Box::pin(async move {
            let (stream, service) = accepting.await?;
            let certificates = stream.get_ref().1.peer_certificates();
            let has_cert = HasClientCert(certificates.is_some_and(|chain| !chain.is_empty()));
            Ok((stream, Extension(has_cert).layer(service)))
        })
    }
}
