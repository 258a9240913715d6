//! Certificates for traffic between members, from a CA derived from the cluster secret.
//!
//! Every holder of the secret computes the same CA, so a member needs no enrolment. The key of a
//! member's certificate exists only in memory and is replaced at every start and reload. The
//! certificate does not expire: a wrong clock must not cut a member off from Raft.

use std::sync::Arc;

use anyhow::Context as _;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DistinguishedName, DnType, IsCa, KeyPair,
    PKCS_ED25519,
};
use rustls::ClientConfig;
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};

use super::material::{self, ALPN_H2, Authority, Issuer};
use super::server::{ClientPolicy, Server};

/// The server name with which a member asks for the member certificate. RFC 6761 reserves
/// `.invalid`, so no other client uses it.
pub const MEMBER_SERVER_NAME: &str = "member.clusterd.invalid";

/// The PKCS #8 encoding of an Ed25519 key, up to its 32-byte seed. Source: RFC 8410, section 10.3.
const ED25519_PKCS8_PREFIX: [u8; 16] = [
    0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20,
];

/// Both sides of this member's connections to other members.
pub(super) struct Member {
    pub(super) server: Server,
    pub(super) client: Arc<ClientConfig>,
}

impl Member {
    /// Issues a certificate for `name` from the CA of the first seed, and trusts the CAs of all.
    pub(super) fn new(name: &str, seeds: &[[u8; 32]]) -> anyhow::Result<Member> {
        let issuers = seeds.iter().map(issuer).collect::<Result<Vec<_>, _>>()?;
        let current = issuers.first().context("there is no cluster secret")?;
        let key = KeyPair::generate_for(&PKCS_ED25519)?;
        let mut leaf = CertificateParams::new(vec![MEMBER_SERVER_NAME.to_owned()])?;
        leaf.distinguished_name = subject(name);
        let leaf = leaf.signed_by(&key, current)?;
        let key = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(key.serialize_der()));
        let identity = material::identity(vec![leaf.der().clone()], key)?;
        let trusted = issuers.iter().map(|issuer| issuer.der().clone()).collect();
        let authority = Authority::new(Issuer::Member, trusted)?;
        Ok(Member {
            client: material::client_config(&identity, &authority)?,
            server: Server::new(&identity, &[authority], ClientPolicy::Required, ALPN_H2)?,
        })
    }
}

fn issuer(seed: &[u8; 32]) -> Result<CertifiedIssuer<'static, KeyPair>, rcgen::Error> {
    let der = PrivatePkcs8KeyDer::from([&ED25519_PKCS8_PREFIX[..], &seed[..]].concat());
    let key = KeyPair::from_pkcs8_der_and_sign_algo(&der, &PKCS_ED25519)?;
    let mut parameters = CertificateParams::default();
    parameters.distinguished_name = subject("clusterd member CA");
    parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    CertifiedIssuer::self_signed(parameters, key)
}

fn subject(common_name: &str) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, common_name);
    name
}

#[cfg(test)]
mod tests {
    use rustls::pki_types::ServerName;
    use tokio_rustls::{TlsAcceptor, TlsConnector};

    use super::*;

    /// The name under which a server with `server_seeds` knows a client with `client_seeds`.
    async fn handshake(client_seeds: &[[u8; 32]], server_seeds: &[[u8; 32]]) -> Option<String> {
        let client = Member::new("m1", client_seeds).expect("a certificate");
        let server = Member::new("m2", server_seeds)
            .expect("a certificate")
            .server;
        let (near, far) = tokio::io::duplex(1 << 16);
        let name = ServerName::try_from(MEMBER_SERVER_NAME).expect("a name");
        let (_connected, accepted) = tokio::join!(
            Box::pin(TlsConnector::from(client.client).connect(name, near)),
            Box::pin(TlsAcceptor::from(server.config()).accept(far)),
        );
        let stream = accepted.ok()?;
        let certificate = server.identify(stream.get_ref().1.peer_certificates()?)?;
        assert_eq!(certificate.issuer, Issuer::Member);
        Some(certificate.common_name)
    }

    #[tokio::test]
    async fn members_connect_at_every_step_of_a_secret_rotation() {
        let (old, new) = ([1; 32], [2; 32]);
        let steps = [vec![old], vec![old, new], vec![new, old], vec![new]];
        for pair in steps.windows(2) {
            assert_eq!(handshake(&pair[0], &pair[1]).await.as_deref(), Some("m1"));
            assert_eq!(handshake(&pair[1], &pair[0]).await.as_deref(), Some("m1"));
        }
    }

    #[tokio::test]
    async fn a_member_with_another_secret_is_refused() {
        let (old, new) = ([1; 32], [2; 32]);
        assert_eq!(handshake(&[old], &[new]).await, None);
        assert_eq!(handshake(&[old, new], &[new]).await, None);
    }
}
