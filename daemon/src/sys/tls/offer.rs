//! Learns from the start of a handshake what a running member presents and trusts.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use cluster_core::base::address::Address;
use cluster_host::tls::provider;
use rustls::client::ResolvesClientCert;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, DigitallySignedStruct, Error, SignatureScheme};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::chain;

/// Well below the time that a reload allows for `--check-config`.
const TIMEOUT: Duration = Duration::from_secs(2);

/// What a server sent. The handshake is never completed, so this is not authenticated.
#[derive(Debug, Default)]
pub struct Offer {
    presented: OnceLock<Vec<CertificateDer<'static>>>,
    authority_names: OnceLock<Vec<Vec<u8>>>,
}

impl Offer {
    /// Asks the member at `address`. `None` if it is down or has no certificate.
    pub async fn of(address: &str) -> Option<Arc<Offer>> {
        let offer = Arc::new(Offer::default());
        let config = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .ok()?
            .dangerous()
            .with_custom_certificate_verifier(offer.clone())
            .with_client_cert_resolver(offer.clone());
        let host = address.parse::<Address>().ok()?.host().to_owned();
        let name = ServerName::try_from(host).ok()?;
        let handshake = Box::pin(async {
            let socket = TcpStream::connect(address).await?;
            TlsConnector::from(Arc::new(config))
                .connect(name, socket)
                .await
        });
        let _aborted = tokio::time::timeout(TIMEOUT, handshake).await;
        offer.presented.get().is_some().then_some(offer)
    }

    /// The member's certificate chain.
    pub fn presented(&self) -> &[CertificateDer<'static>] {
        self.presented.get().map_or(&[], Vec::as_slice)
    }

    /// Whether the member names an issuer of `chain` among its CAs. `None` if it names no CAs.
    pub fn trusts(&self, chain: &[CertificateDer<'static>]) -> Option<bool> {
        let names = self.authority_names.get().filter(|it| !it.is_empty())?;
        Some(chain::parse(chain).any(|it| names.iter().any(|name| name == it.issuer().as_raw())))
    }
}

impl ResolvesClientCert for Offer {
    fn resolve(&self, names: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.authority_names
            .get_or_init(|| names.iter().map(|name| name.to_vec()).collect());
        None
    }

    fn has_certs(&self) -> bool {
        false
    }
}

impl ServerCertVerifier for Offer {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let chain = std::iter::once(leaf).chain(intermediates);
        self.presented
            .get_or_init(|| chain.map(|der| der.clone().into_owned()).collect());
        Err(Error::HandshakeNotComplete)
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(Error::HandshakeNotComplete)
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(Error::HandshakeNotComplete)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider()
            .signature_verification_algorithms
            .supported_schemes()
    }
}
