//! Keys, trusted CAs and certificate details, shared by the three kinds of certificate.

use std::sync::Arc;

use cluster_host::tls::provider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, RootCertStore};

/// The ALPN name of HTTP/2, which gRPC requires.
pub(super) const ALPN_H2: &[u8] = b"h2";

/// Certificates or keys are invalid.
#[derive(Debug, thiserror::Error)]
#[error("invalid TLS files: {}", problems.join("; "))]
pub struct Error {
    /// One `key: problem` message each.
    pub problems: Vec<String>,
}

impl Error {
    pub(super) fn one(problem: String) -> Error {
        Error {
            problems: vec![problem],
        }
    }
}

/// The CA that signed a client certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Issuer {
    /// A CA in `security.tls_ca`.
    External,
    /// The cluster's built-in CA.
    BuiltIn,
    /// The CA derived from the cluster secret.
    Member,
}

/// A client certificate that has been verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientCertificate {
    /// The CA that signed it.
    pub issuer: Issuer,
    /// The subject's common name; empty if it has none.
    pub common_name: String,
    /// The serial number in lower-case hexadecimal, without leading zeros.
    pub serial: String,
    /// The end of its validity, in seconds since the Unix epoch.
    pub not_after_unix: i64,
}

impl ClientCertificate {
    pub(super) fn read(issuer: Issuer, der: &[u8]) -> Option<ClientCertificate> {
        let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
        let name = certificate.subject().iter_common_name().next();
        let name = name.and_then(|name| name.as_str().ok());
        Some(ClientCertificate {
            issuer,
            common_name: name.unwrap_or_default().to_owned(),
            serial: format!("{:x}", certificate.tbs_certificate.serial),
            not_after_unix: certificate.validity().not_after.timestamp(),
        })
    }
}

/// The trusted CAs of one issuer. There are several during a rotation.
#[derive(Clone, Debug)]
pub(super) struct Authority {
    pub(super) issuer: Issuer,
    pub(super) roots: Arc<RootCertStore>,
    pub(super) verifier: Arc<dyn ClientCertVerifier>,
    /// When the last of the CAs expires.
    pub(super) not_after_unix: Option<i64>,
}

impl Authority {
    pub(super) fn new(
        issuer: Issuer,
        certificates: Vec<CertificateDer<'static>>,
    ) -> Result<Authority, rustls::Error> {
        let not_after_unix = certificates.iter().filter_map(not_after).max();
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates);
        let roots = Arc::new(roots);
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), provider())
            .build()
            .map_err(|error| rustls::Error::General(error.to_string()))?;
        Ok(Authority {
            issuer,
            roots,
            verifier,
            not_after_unix,
        })
    }
}

/// Pairs a certificate chain with its key, and checks that they match.
pub(super) fn identity(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<Arc<CertifiedKey>, rustls::Error> {
    CertifiedKey::from_der(chain, key, &provider()).map(Arc::new)
}

/// The configuration of a gRPC client that presents `identity` and trusts `authority`.
pub(super) fn client_config(
    identity: &Arc<CertifiedKey>,
    authority: &Authority,
) -> Result<Arc<ClientConfig>, rustls::Error> {
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()?
        .with_root_certificates(Arc::clone(&authority.roots))
        .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(identity))));
    config.alpn_protocols = vec![ALPN_H2.to_vec()];
    Ok(Arc::new(config))
}

/// The end of a certificate's validity, in seconds since the Unix epoch.
pub(super) fn not_after(der: &CertificateDer<'_>) -> Option<i64> {
    let (_, certificate) = x509_parser::parse_x509_certificate(der.as_ref()).ok()?;
    Some(certificate.validity().not_after.timestamp())
}
