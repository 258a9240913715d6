//! The configuration of the listeners, and the versions that they report.

use axum::http::HeaderMap;

use super::access;
use crate::sys::secret::{AdminToken, ClusterSecret};
use crate::sys::tls::Tls;

pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The version of Patroni whose API is served. Clients derive from it which states and fields exist.
pub(crate) const PATRONI_VERSION: &str = "4.1.0";

/// Listener configuration.
#[derive(Clone, Debug)]
pub struct Options {
    /// The HTTP listen address, `host:port`.
    pub http: String,
    /// The gRPC listen address, `host:port`.
    pub grpc: String,
    /// Headers added to every HTTP response.
    pub headers: HeaderMap,
    /// TLS configuration for both listeners.
    pub tls: Tls,
    /// The admin token. Without one, all changes are rejected.
    pub token: Option<AdminToken>,
    /// The other access settings.
    pub access: access::Policy,
    /// The secret that authenticates other members.
    pub secret: ClusterSecret,
}
