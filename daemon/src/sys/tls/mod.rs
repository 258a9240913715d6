//! TLS for the listeners and for outgoing connections.
//!
//! There are three kinds of certificate, chosen per handshake: those of an external PKI, those of
//! the built-in CA, and member certificates, which are derived from the cluster secret.

mod connector;
mod files;
mod handle;
mod material;
mod member;
mod server;

pub use connector::{Connector, Stream, TLS_REQUIRED_HEADER, channel};
pub use files::{HttpClientAuth, TlsFiles};
pub use handle::{BuiltInMode, BuiltInTls, Changes, Port, Tls, TlsMode};
pub use material::{ClientCertificate, Error, Issuer};
pub use server::Server;
