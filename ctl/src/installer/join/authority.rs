//! Obtains the CA that a join string names, without trusting the server that supplies it.
//!
//! A member sends its CA along with its certificate. This module starts a handshake, keeps the
//! certificate with the right hash and aborts. Requests then use an ordinary, verified connection.

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use cluster_core::base::address::Address;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, DigitallySignedStruct, SignatureScheme};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::client::Client;
use crate::client::config::{ClientConfig, Tls};
use crate::exit::{CliError, ExitKind};
use crate::installer::join_string::{Fingerprint, JoinString, fingerprint};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// The 64 characters of a PEM line encode this many bytes.
const PEM_LINE_BYTES: usize = 48;

/// Returns a client with the string's token that trusts only the string's CA. Its first endpoint
/// is reachable.
pub async fn connect(join_string: &JoinString) -> Result<Client, CliError> {
    let (mut kind, mut failures) = (ExitKind::Unreachable, Vec::new());
    for (index, endpoint) in join_string.endpoints.iter().enumerate() {
        let fetching = Box::pin(fetch(endpoint, join_string.authority));
        let cause = match tokio::time::timeout(HANDSHAKE_TIMEOUT, fetching).await {
            Ok(Ok(Some(der))) => {
                let mut endpoints = join_string.endpoints.clone();
                endpoints.rotate_left(index);
                return Ok(Client::new(ClientConfig {
                    state_dir: None,
                    endpoints,
                    token: Some(join_string.token.clone()),
                    tls: Some(Tls {
                        authority: pem(&der).into_bytes(),
                        identity: None,
                        server_name: None,
                    }),
                }));
            }
            Ok(Ok(None)) => {
                kind = ExitKind::Refused;
                "it belongs to another cluster, or its CA has been replaced".to_owned()
            }
            Ok(Err(error)) => error.to_string(),
            Err(_elapsed) => "connection timed out".to_owned(),
        };
        failures.push(format!("{endpoint}: {cause}"));
    }
    let failures = failures.join("; ");
    let text = format!("could not connect to a member in the join string ({failures})");
    Err(CliError::new(kind, text))
}

/// Returns the wanted certificate, or `None` if the server's chain does not include it.
async fn fetch(endpoint: &str, wanted: Fingerprint) -> io::Result<Option<Vec<u8>>> {
    let invalid = || io::Error::other("invalid address");
    let address: Address = endpoint.parse().map_err(|_| invalid())?;
    let name = ServerName::try_from(address.host().to_owned()).map_err(|_| invalid())?;
    let provider = cluster_host::tls::provider();
    let collector = Arc::new(ChainCollector {
        wanted,
        schemes: provider
            .signature_verification_algorithms
            .supported_schemes(),
        found: OnceLock::new(),
    });
    let config = rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?
        .dangerous()
        .with_custom_certificate_verifier(collector.clone())
        .with_no_client_auth();
    let socket = TcpStream::connect(endpoint).await?;
    let connector = TlsConnector::from(Arc::new(config));
    let failure = Box::pin(connector.connect(name, socket)).await.err();
    collector.found.get().cloned().ok_or_else(|| {
        let cause = failure.map(|error| error.to_string()).unwrap_or_default();
        io::Error::other(format!("TLS handshake failed: {cause}"))
    })
}

fn pem(der: &[u8]) -> String {
    let mut text = "-----BEGIN CERTIFICATE-----\n".to_owned();
    for line in der.chunks(PEM_LINE_BYTES) {
        text.push_str(&BASE64_STANDARD.encode(line));
        text.push('\n');
    }
    text.push_str("-----END CERTIFICATE-----\n");
    text
}

/// Searches the server's chain, and rejects every server.
#[derive(Debug)]
struct ChainCollector {
    wanted: Fingerprint,
    schemes: Vec<SignatureScheme>,
    /// Set once a chain has arrived.
    found: OnceLock<Option<Vec<u8>>>,
}

fn rejection() -> rustls::Error {
    rustls::Error::InvalidCertificate(CertificateError::ApplicationVerificationFailure)
}

impl ServerCertVerifier for ChainCollector {
    fn verify_server_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let mut chain = intermediates.iter().map(|der| der.to_vec());
        let found = chain.find(|der| fingerprint(der) == self.wanted);
        self.found.get_or_init(|| found);
        Err(rejection())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(rejection())
    }

    fn verify_tls13_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(rejection())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.schemes.clone()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
    use rustls::pki_types::PrivateKeyDer;
    use tokio::net::TcpListener;
    use tokio_rustls::TlsAcceptor;

    use super::*;

    type Issuer = CertifiedIssuer<'static, KeyPair>;

    fn authority() -> Issuer {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "CA");
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
    }

    /// Serves a certificate of `signer` followed by `shown`, and counts completed handshakes.
    async fn serve(signer: &Issuer, shown: &Issuer) -> (String, Arc<AtomicUsize>) {
        let key = KeyPair::generate().unwrap();
        let leaf = CertificateParams::new(vec!["127.0.0.1".to_owned()]).unwrap();
        let leaf = leaf.signed_by(&key, signer).unwrap();
        let chain = vec![leaf.der().clone(), shown.der().clone()];
        let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
        let provider = cluster_host::tls::provider();
        let mut config = rustls::ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(chain, key)
            .unwrap();
        config.alpn_protocols = vec![b"h2".to_vec()];
        let acceptor = TlsAcceptor::from(Arc::new(config));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = listener.local_addr().unwrap().to_string();
        let completed = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&completed);
        tokio::spawn(async move {
            let mut open = Vec::new();
            while let Ok((socket, _)) = listener.accept().await {
                open.extend(Box::pin(acceptor.accept(socket)).await.ok());
                counter.store(open.len(), Ordering::SeqCst);
            }
        });
        (endpoint, completed)
    }

    fn join_string(endpoints: &[&str], authority: &Issuer) -> JoinString {
        JoinString {
            endpoints: endpoints.iter().map(|text| (*text).to_owned()).collect(),
            authority: fingerprint(authority.der().as_ref()),
            token: "token".to_owned(),
        }
    }

    #[tokio::test]
    async fn only_a_server_of_the_named_ca_gets_a_connection() {
        let (ours, other) = (authority(), authority());
        let (member, _) = serve(&ours, &ours).await;
        let (stranger, stranger_handshakes) = serve(&other, &other).await;
        let (copier, copier_handshakes) = serve(&other, &ours).await;

        let refused = connect(&join_string(&[&stranger], &ours)).await;
        let error = refused.err().unwrap();
        assert_eq!(error.kind, ExitKind::Refused);
        assert!(error.message.contains("another cluster"), "{error}");

        // The CA's certificate is public, so showing it must not be enough.
        let client = connect(&join_string(&[&copier], &ours)).await.unwrap();
        let error = client.channel(&copier).await.err().unwrap();
        assert!(error.message.contains("certificate"), "{error}");

        let both = join_string(&[&stranger, &member], &ours);
        let client = connect(&both).await.unwrap();
        assert_eq!(client.endpoints()[0], member);
        assert_eq!(client.channel(&member).await.err(), None);
        assert_eq!(stranger_handshakes.load(Ordering::SeqCst), 0);
        assert_eq!(copier_handshakes.load(Ordering::SeqCst), 0);
    }

    #[tokio::test]
    async fn unreachable_endpoint_is_named() {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let closed = socket.local_addr().unwrap().to_string();
        let result = connect(&join_string(&[&closed], &authority())).await;
        let error = result.err().unwrap();
        assert_eq!(error.kind, ExitKind::Unreachable);
        assert!(error.message.contains(&closed), "{error}");
    }
}
