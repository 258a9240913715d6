//! The server side of a handshake: the certificate to present, and the clients to accept.

use std::sync::Arc;

use cluster_host::tls::provider;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, ServerConfig, SignatureScheme,
};

use super::material::{Authority, ClientCertificate, Issuer};

/// What a server demands of client certificates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ClientPolicy {
    /// An invalid one is ignored. Without `client_auth`, members may present certificates that are
    /// valid only for servers.
    Lenient,
    /// An invalid one fails the handshake.
    Optional,
    /// An invalid or missing one fails the handshake.
    Required,
}

/// A server configuration, and the means to identify its clients.
#[derive(Clone, Debug)]
pub struct Server {
    config: Arc<ServerConfig>,
    clients: Arc<Clients>,
}

impl Server {
    pub(super) fn new(
        identity: &Arc<CertifiedKey>,
        authorities: &[Authority],
        policy: ClientPolicy,
        protocol: &[u8],
    ) -> Result<Server, rustls::Error> {
        let provider = provider();
        let hints = authorities
            .iter()
            .flat_map(|authority| authority.verifier.root_hint_subjects().to_vec());
        let clients = Arc::new(Clients {
            authorities: authorities.to_vec(),
            hints: hints.collect(),
            policy,
            algorithms: provider.signature_verification_algorithms,
        });
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_client_cert_verifier(clients.clone())
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(identity))));
        config.alpn_protocols = vec![protocol.to_vec()];
        Ok(Server {
            config: Arc::new(config),
            clients,
        })
    }

    /// The configuration for the handshake.
    pub fn config(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.config)
    }

    /// Whether every client must have a valid certificate.
    pub fn requires_certificate(&self) -> bool {
        self.clients.policy == ClientPolicy::Required
    }

    /// Describes the certificate that a client presented, if it is valid now.
    pub fn identify(&self, chain: &[CertificateDer<'_>]) -> Option<ClientCertificate> {
        let (leaf, intermediates) = chain.split_first()?;
        let issuer = self.clients.issuer(leaf, intermediates, UnixTime::now());
        ClientCertificate::read(issuer.ok()?, leaf.as_ref())
    }
}

/// Verifies client certificates against the CAs of several issuers.
#[derive(Debug)]
struct Clients {
    authorities: Vec<Authority>,
    hints: Vec<DistinguishedName>,
    policy: ClientPolicy,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Clients {
    fn issuer(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<Issuer, rustls::Error> {
        let mut failure = rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer);
        for authority in &self.authorities {
            let verifier = &authority.verifier;
            match verifier.verify_client_cert(leaf, intermediates, now) {
                Ok(_) => return Ok(authority.issuer),
                Err(rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {}
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }
}

impl ClientCertVerifier for Clients {
    fn client_auth_mandatory(&self) -> bool {
        self.policy == ClientPolicy::Required
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.hints
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        // Rights come only from `Server::identify`, which verifies under every policy.
        if self.policy != ClientPolicy::Lenient {
            self.issuer(end_entity, intermediates, now)?;
        }
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        rustls::crypto::verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        rustls::crypto::verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
