//! A minimal HTTP client, with a timeout for the whole exchange.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::{ClientConfig, RootCertStore};
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// An HTTP response.
#[derive(Clone, Debug)]
pub struct HttpReply {
    /// The status code.
    pub status: u16,
    /// The status line and headers.
    pub head: String,
    /// The body.
    pub body: String,
}

impl HttpReply {
    /// The body as JSON, or null if it is not valid JSON.
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or(Value::Null)
    }
}

/// Sends a GET request.
pub async fn get(address: &str, path: &str, timeout: Duration) -> Result<HttpReply> {
    request("GET", address, path, timeout).await
}

/// Sends a request without a body.
pub async fn request(
    method: &str,
    address: &str,
    path: &str,
    timeout: Duration,
) -> Result<HttpReply> {
    send(method, address, path, "", timeout).await
}

/// Sends a request. `rest` is empty, or holds additional headers, the blank line and the body.
pub async fn send(
    method: &str,
    address: &str,
    path: &str,
    rest: &str,
    timeout: Duration,
) -> Result<HttpReply> {
    let endpoint = Endpoint {
        address: address.to_owned(),
        tls: None,
    };
    endpoint.send(method, path, rest, timeout).await
}

/// A TLS configuration that trusts only the CAs in this file.
pub(crate) fn client_config(authority: &Path) -> Result<Arc<ClientConfig>> {
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_file_iter(authority)? {
        roots.add(certificate?)?;
    }
    let provider = cluster_host::tls::provider();
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    Ok(Arc::new(config))
}

/// An HTTP or HTTPS server.
pub(crate) struct Endpoint {
    /// `address:port`.
    pub(crate) address: String,
    /// For HTTPS: the client's configuration and the name to verify.
    pub(crate) tls: Option<(Arc<ClientConfig>, String)>,
}

impl Endpoint {
    /// As [`send`].
    pub(crate) async fn send(
        self,
        method: &str,
        path: &str,
        rest: &str,
        timeout: Duration,
    ) -> Result<HttpReply> {
        let Self { address, tls } = self;
        let rest = if rest.is_empty() { "\r\n" } else { rest };
        let text = format!("{method} {path} HTTP/1.0\r\nHost: {address}\r\n{rest}");
        let response = async {
            let stream = TcpStream::connect(address).await.context("connect")?;
            let Some((config, name)) = tls else {
                return exchange(stream, &text).await;
            };
            stream.set_nodelay(true)?;
            let handshake = TlsConnector::from(config).connect(name.try_into()?, stream);
            exchange(handshake.await.context("TLS handshake")?, &text).await
        };
        tokio::time::timeout(timeout, Box::pin(response))
            .await
            .context("HTTP request timed out")?
    }
}

async fn exchange(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    request: &str,
) -> Result<HttpReply> {
    stream.write_all(request.as_bytes()).await.context("send")?;
    stream.flush().await.context("send")?;
    let mut response = Vec::new();
    stream.read_to_end(&mut response).await.context("receive")?;
    parse(&String::from_utf8_lossy(&response))
}

fn parse(text: &str) -> Result<HttpReply> {
    let status = text
        .split(' ')
        .nth(1)
        .and_then(|word| word.get(..3))
        .unwrap_or_default();
    let status = status
        .parse()
        .with_context(|| format!("invalid HTTP response: {text:?}"))?;
    let (head, body) = text.split_once("\r\n\r\n").unwrap_or((text, ""));
    Ok(HttpReply {
        status,
        head: head.to_owned(),
        body: body.to_owned(),
    })
}
