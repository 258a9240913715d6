//! The client side of a handshake with the paired site. Only here are that site's CAs trusted.
//!
//! Its reports are signed, so a connection that cannot be verified is still used, and reported. A
//! site that has missed a whole CA rotation could not learn the new CA otherwise.

use std::path::Path;
use std::sync::Arc;

use cluster_host::tls::provider;
use parking_lot::Mutex;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{
    ResolvesClientCert, verify_server_cert_signed_by_trust_anchor, verify_server_name,
};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};

use super::chain;
use super::files::{self, External};
use super::material::{ALPN_H2, Error};

/// How the common name of a built-in CA starts.
pub const BUILTIN_CA_NAME: &str = "Matriarch CA";

/// The certificates in `standby_cluster.ssl_ca`.
#[derive(Clone, Debug, Default)]
pub struct SourceCas(Arc<[CertificateDer<'static>]>);

impl SourceCas {
    /// Reads the file that the configuration key `key` names.
    ///
    /// # Errors
    /// It cannot be read, or contains no certificate.
    pub fn load(key: &str, path: &Path) -> Result<SourceCas, Error> {
        let mut problems = Vec::new();
        let pem = files::read(key, path, &mut problems);
        let found = files::certificates(key, path, &pem, &mut problems);
        if chain::parse(&found).count() != found.len() {
            let path = path.display();
            problems.push(format!("{key}: {path} contains an invalid certificate"));
        }
        if problems.is_empty() {
            Ok(SourceCas(found.into()))
        } else {
            Err(Error { problems })
        }
    }

    /// Whether each is the built-in CA of a cluster.
    pub fn are_builtin(&self) -> bool {
        chain::parse(&self.0).all(|certificate| {
            let mut names = certificate.subject().iter_common_name();
            names.any(|name| {
                name.as_str()
                    .is_ok_and(|it| it.starts_with(BUILTIN_CA_NAME))
            })
        })
    }
}

/// Why a connection to the paired site is not verified.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Weakness {
    /// The server does not speak TLS.
    #[error("the connection is not encrypted")]
    PlainText,
    /// The server's certificate is not trusted, for this reason.
    #[error("its certificate could not be verified ({0})")]
    Unverified(String),
}

/// The trust for one channel, and the outcome of its latest handshake.
pub(super) struct SiteLink {
    /// The other site's built-in CAs. They issue server certificates only to its members, so the
    /// name need not match, and cannot behind NAT.
    builtin: RootCertStore,
    /// The operator's CAs, whose certificates must name the host.
    named: RootCertStore,
    knows_cas: bool,
    /// Both sites use the operator's certificates, and `tls_mode` requires them.
    refuses_unverified: bool,
    external: Option<Arc<External>>,
    algorithms: WebPkiSupportedAlgorithms,
    weakness: Mutex<Option<Weakness>>,
}

impl std::fmt::Debug for SiteLink {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SiteLink(..)")
    }
}

impl SiteLink {
    pub(super) fn new(
        other_cas: &[String],
        source: &SourceCas,
        external: Option<Arc<External>>,
        requires_external: bool,
    ) -> SiteLink {
        let (mut builtin, mut named) = (RootCertStore::empty(), RootCertStore::empty());
        for pem in other_cas {
            let found = CertificateDer::pem_slice_iter(pem.as_bytes());
            builtin.add_parsable_certificates(found.flatten());
        }
        // The file's copy of a built-in CA may have been rotated out since.
        if other_cas.is_empty() || !source.are_builtin() {
            named.add_parsable_certificates(source.0.iter().cloned());
        }
        let knows_cas = !other_cas.is_empty() || !named.is_empty();
        if let Some(external) = &external {
            named.extend(external.authority.roots.roots.iter().cloned());
        }
        SiteLink {
            builtin,
            named,
            knows_cas,
            refuses_unverified: requires_external && other_cas.is_empty(),
            external,
            algorithms: provider().signature_verification_algorithms,
            weakness: Mutex::new(Some(Weakness::PlainText)),
        }
    }

    /// Whether any CA is known to be the other site's.
    pub(super) fn knows_cas(&self) -> bool {
        self.knows_cas
    }

    pub(super) fn weakness(&self) -> Option<Weakness> {
        self.weakness.lock().clone()
    }

    pub(super) fn note_plain_text(&self) {
        self.note(Some(Weakness::PlainText));
    }

    fn note(&self, weakness: Option<Weakness>) {
        *self.weakness.lock() = weakness;
    }

    /// A configuration for one handshake. It has no session to resume, which would skip verification.
    pub(super) fn begin_handshake(self: &Arc<Self>) -> Result<Arc<ClientConfig>, rustls::Error> {
        let mut config = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()?
            .dangerous()
            .with_custom_certificate_verifier(self.clone())
            .with_client_cert_resolver(self.clone());
        config.alpn_protocols = vec![ALPN_H2.to_vec()];
        Ok(Arc::new(config))
    }

    fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), rustls::Error> {
        let leaf = ParsedCertificate::try_from(leaf)?;
        let signed_by = |roots| {
            verify_server_cert_signed_by_trust_anchor(&leaf, roots, rest, now, self.algorithms.all)
        };
        match signed_by(&self.builtin) {
            Err(_) if !self.named.is_empty() => {
                signed_by(&self.named).and_then(|()| verify_server_name(&leaf, name))
            }
            result => result,
        }
    }
}

impl ResolvesClientCert for SiteLink {
    /// A site with only built-in TLS would refuse a certificate from a CA that it does not name.
    fn resolve(&self, names: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        let identity = &self.external.as_ref()?.identity;
        let is_named = chain::parse(&identity.cert).any(|it| names.contains(&it.issuer().as_raw()));
        (is_named || names.is_empty()).then(|| Arc::clone(identity))
    }

    fn has_certs(&self) -> bool {
        self.external.is_some()
    }
}

impl ServerCertVerifier for SiteLink {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let failure = self.verify(leaf, intermediates, name, now).err();
        let text = failure.as_ref().map(ToString::to_string);
        self.note(text.map(Weakness::Unverified));
        match failure {
            Some(error) if self.refuses_unverified => Err(error),
            _ => Ok(ServerCertVerified::assertion()),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
