//! Outgoing gRPC connections. Whether and how to use TLS is decided at every reconnection.

use std::sync::Arc;
use std::time::Duration;

use cluster_core::base::address::without_brackets;
use hyper::Uri;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tonic::transport::{Channel, Endpoint};
use tower::ServiceExt as _;

use super::failures;
use super::handle::{Outgoing, Tls};
use super::member::MEMBER_SERVER_NAME;
use super::site::{SiteLink, Weakness};
use crate::sys::resolver::Resolver;

/// The response header with which a member that requires built-in TLS marks its answers to other
/// members' plain-text calls.
pub const TLS_REQUIRED_HEADER: &str = "clusterd-tls-required";

/// The lower bound of the handshake timeout, which is otherwise twice the connect timeout.
const MIN_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// A connection, with or without TLS.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// Secures outgoing connections according to the current configuration.
#[derive(Clone, Debug)]
pub struct Connector {
    tls: Tls,
    /// Set if the calls go to the paired site.
    site: Option<Arc<SiteLink>>,
}

impl Tls {
    /// The connector for calls to other members.
    pub fn client(&self) -> Connector {
        Connector {
            tls: self.clone(),
            site: None,
        }
    }
}

/// A channel to `endpoint` that connects on first use.
///
/// `endpoint` has the scheme `http` and no connect timeout: tonic would report that timeout without
/// the `ConnectError` from which callers learn that nothing was sent.
pub fn channel(endpoint: Endpoint, connect_timeout: Duration, tls: Option<&Connector>) -> Channel {
    let Some(connector) = tls.cloned() else {
        return endpoint.connect_timeout(connect_timeout).connect_lazy();
    };
    let mut tcp = HttpConnector::new_with_resolver(Resolver);
    tcp.set_nodelay(endpoint.get_tcp_nodelay());
    tcp.set_keepalive(endpoint.get_tcp_keepalive());
    tcp.set_connect_timeout(Some(connect_timeout));
    let handshake_timeout = MIN_HANDSHAKE_TIMEOUT.max(2 * connect_timeout);
    endpoint.connect_with_connector_lazy(tower::service_fn(move |uri: Uri| {
        Box::pin(
            connector
                .clone()
                .connect(tcp.clone(), uri, handshake_timeout),
        )
    }))
}

impl Connector {
    /// The connector for one channel to a paired site with these built-in CAs.
    #[must_use]
    pub fn for_paired_site(&self, other_cas: &[String]) -> Connector {
        Connector {
            tls: self.tls.clone(),
            site: Some(Arc::new(self.tls.site_link(other_cas))),
        }
    }

    /// What the latest connection to the paired site lacks, if either site has TLS.
    pub fn weakness(&self) -> Option<Weakness> {
        self.site_with_tls()?.weakness()
    }

    fn site_with_tls(&self) -> Option<&Arc<SiteLink>> {
        let site = self.site.as_ref();
        site.filter(|site| site.knows_cas() || self.tls.calls_over_tls())
    }

    /// `None` for plain text.
    fn plan(&self) -> Result<Option<Outgoing>, rustls::Error> {
        if self.site.is_none() {
            return Ok(self.tls.outgoing_to_member());
        }
        let Some(site) = self.site_with_tls() else {
            return Ok(None);
        };
        Ok(Some(Outgoing {
            config: site.begin_handshake()?,
            is_member: false,
            may_fall_back: !self.tls.requires_external(),
        }))
    }

    /// Switches to TLS if `status` comes from a member that requires it. A new member has no other
    /// way to learn the mode, because it has no cluster state yet.
    pub fn note_refusal(&self, status: &tonic::Status) {
        if self.site.is_none() && status.metadata().contains_key(TLS_REQUIRED_HEADER) {
            self.tls.note_refusal();
        }
    }

    async fn connect(
        self,
        tcp: HttpConnector<Resolver>,
        uri: Uri,
        handshake_timeout: Duration,
    ) -> Result<TokioIo<Box<dyn Stream>>, BoxError> {
        let socket = tcp.clone().oneshot(uri.clone()).await?.into_inner();
        let Some(plan) = self.plan()? else {
            return Ok(boxed(socket));
        };
        let host = without_brackets(uri.host().unwrap_or_default()).to_owned();
        let name = if plan.is_member {
            ServerName::try_from(MEMBER_SERVER_NAME)?
        } else {
            ServerName::try_from(host.clone())?
        };
        let handshake = Box::pin(TlsConnector::from(plan.config).connect(name, socket));
        let error = match timeout(handshake_timeout, handshake).await {
            Ok(Ok(stream)) => return Ok(boxed(stream)),
            Ok(Err(error)) => error,
            Err(_elapsed) => return Err("the TLS handshake timed out".into()),
        };
        if let Some(rustls::Error::InvalidCertificate(_)) = failures::cause(&error) {
            if !plan.is_member {
                failures::note_refused(&host, &error);
                return Err(error.into());
            }
            let message =
                "could not verify another member's certificate: it has a different cluster secret";
            failures::warn(message, &host, &error);
            return Err(format!("the member has a different cluster secret ({error})").into());
        }
        // A plain-text server answers with an HTTP/2 frame or closes the connection, so the fallback
        // waits for no timeout.
        if plan.may_fall_back {
            self.site.iter().for_each(|site| site.note_plain_text());
            return Ok(boxed(tcp.oneshot(uri).await?.into_inner()));
        }
        Err(error.into())
    }
}

fn boxed(stream: impl Stream + 'static) -> TokioIo<Box<dyn Stream>> {
    let stream: Box<dyn Stream> = Box::new(stream);
    TokioIo::new(stream)
}
