//! TLS for the listeners and for outgoing connections.
//!
//! There are three kinds of certificate, chosen per handshake: those of an external PKI, those of
//! the built-in CA, and member certificates, which are derived from the cluster secret.

mod chain;
mod connector;
mod failures;
mod files;
mod handle;
mod material;
mod member;
mod offer;
mod server;
mod site;

pub use chain::{Chain, Defect, Usage};
pub use connector::{Connector, Stream, TLS_REQUIRED_HEADER, channel};
pub use failures::{log_refusal, refused_certificates};
pub use files::{HttpClientAuth, TlsFiles};
pub use handle::{BuiltInMode, BuiltInTls, Changes, Port, Tls, TlsMode};
pub use material::{ClientCertificate, Error, Issuer};
pub use offer::Offer;
pub use server::Server;
pub use site::{BUILTIN_CA_NAME, SourceCas, Weakness};
