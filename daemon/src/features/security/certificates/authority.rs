//! Creates CAs, encrypts their private keys under the cluster secret, and signs certificates.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_core::features::security::state::tls::Authority;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData, SerialNumber,
    SignatureAlgorithm,
};
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::digest::{SHA256, digest};
use time::OffsetDateTime;

use crate::sys::secret::ClusterSecret;
use crate::sys::tls::BUILTIN_CA_NAME;

pub(super) const DAY: Duration = Duration::from_secs(24 * 60 * 60);
const AUTHORITY_LIFETIME: Duration = DAY.saturating_mul(3650);
const KEY_PURPOSE: &str = "built-in CA key";
/// The length of an uncompressed P-256 point.
const PUBLIC_KEY_BYTES: usize = 65;

/// Why a certificate could not be created.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// No cluster secret of this member decrypts the CA's private key.
    #[error(
        "the private key of CA {0} is encrypted under another cluster secret; configure that \
         secret as security.alternate_cluster_secret on one member, or replace the CA with \
         `clusterctl tls rotate-ca`"
    )]
    UnreadableKey(String),
    /// The client's key is of another type.
    #[error("public_key: expected an uncompressed P-256 point of 65 bytes")]
    InvalidPublicKey,
    /// The private key could not be encrypted.
    #[error("could not encrypt the private key of the CA")]
    Encrypt,
    /// The validity period cannot be represented.
    #[error("the validity period is out of range; check this host's clock")]
    Validity,
    /// The certificate could not be encoded or signed.
    #[error("could not create a certificate: {0}")]
    Create(#[from] rcgen::Error),
}

/// A signed certificate.
#[derive(Clone, Debug)]
pub struct Issued {
    /// The certificate, as PEM.
    pub pem: String,
    /// Its serial number, in lower-case hex without leading zeros.
    pub serial: String,
    /// When it expires.
    pub expires_unix_ms: u64,
}

/// Creates a CA whose private key is encrypted under each of this member's cluster secrets.
///
/// # Errors
/// The key or the certificate could not be created.
pub fn create_authority(secret: &ClusterSecret, now_unix_ms: u64) -> Result<Authority, Error> {
    // Serial numbers start with the id, so it must be positive and have no leading zero.
    let id = format!("{:08x}", (rand::random::<u32>() >> 2) | 0x4000_0000);
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let mut params = authority_params(&id);
    let expires_unix_ms = set_validity(&mut params, now_unix_ms, AUTHORITY_LIFETIME)?;
    let mut encrypted_keys = BTreeMap::new();
    for derived in secret.derive_all(KEY_PURPOSE) {
        let encrypted = encrypt(&derived, &id, key.serialized_der())?;
        encrypted_keys.insert(secret_id(&derived), encrypted);
    }
    Ok(Authority {
        certificate: params.self_signed(&key)?.pem(),
        id,
        expires_unix_ms,
        encrypted_keys,
    })
}

/// The ids of this member's cluster secrets, sorted so that swapping the secrets changes nothing.
pub(super) fn secret_ids(secret: &ClusterSecret) -> Vec<String> {
    let derived = secret.derive_all(KEY_PURPOSE);
    let mut ids: Vec<String> = derived.iter().map(secret_id).collect();
    ids.sort();
    ids
}

/// Encrypts the CA's key under those of this member's secrets for which it has no copy yet. Empty
/// if this member cannot read the key.
pub(super) fn missing_copies(
    authority: &Authority,
    secret: &ClusterSecret,
) -> Result<BTreeMap<String, String>, Error> {
    let mut copies = BTreeMap::new();
    for derived in secret.derive_all(KEY_PURPOSE) {
        let id = secret_id(&derived);
        if !authority.encrypted_keys.contains_key(&id)
            && let Some(key) = private_key(authority, secret)
        {
            copies.insert(id, encrypt(&derived, &authority.id, &key)?);
        }
    }
    Ok(copies)
}

/// A CA whose private key has been decrypted.
pub struct Signer {
    id: String,
    issuer: Issuer<'static, KeyPair>,
}

impl Signer {
    /// Decrypts the CA's key with any of this member's cluster secrets.
    ///
    /// # Errors
    /// None of them decrypts it.
    pub fn open(authority: &Authority, secret: &ClusterSecret) -> Result<Signer, Error> {
        let key = private_key(authority, secret)
            .ok_or_else(|| Error::UnreadableKey(authority.id.clone()))?;
        Ok(Signer {
            id: authority.id.clone(),
            issuer: Issuer::new(
                authority_params(&authority.id),
                KeyPair::try_from(key.as_slice())?,
            ),
        })
    }

    /// Issues a certificate that is valid only for a client.
    ///
    /// # Errors
    /// The public key is invalid, or signing failed.
    pub fn client(
        &self,
        name: &str,
        public_key: &[u8],
        now_unix_ms: u64,
        lifetime: Duration,
    ) -> Result<Issued, Error> {
        if public_key.len() != PUBLIC_KEY_BYTES || public_key.first() != Some(&4) {
            return Err(Error::InvalidPublicKey);
        }
        let mut params = CertificateParams::default();
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        self.sign(params, name, &P256Point(public_key), now_unix_ms, lifetime)
    }

    /// Issues a certificate that is valid only for a server. Also returns its new key, as PEM.
    pub(super) fn server(
        &self,
        name: &str,
        hosts: &[String],
        now_unix_ms: u64,
        lifetime: Duration,
    ) -> Result<(Issued, String), Error> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let mut params = CertificateParams::new(hosts.to_vec())?;
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        let issued = self.sign(params, name, &key, now_unix_ms, lifetime)?;
        Ok((issued, key.serialize_pem()))
    }

    fn sign(
        &self,
        mut params: CertificateParams,
        name: &str,
        key: &impl PublicKeyData,
        now_unix_ms: u64,
        lifetime: Duration,
    ) -> Result<Issued, Error> {
        let mut serial = hex::decode(&self.id).unwrap_or_default();
        serial.extend(rand::random::<[u8; 12]>());
        params.serial_number = Some(SerialNumber::from_slice(&serial));
        params.distinguished_name = common_name(name);
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.use_authority_key_identifier_extension = true;
        let expires_unix_ms = set_validity(&mut params, now_unix_ms, lifetime)?;
        Ok(Issued {
            pem: params.signed_by(key, &self.issuer)?.pem(),
            serial: hex::encode(serial),
            expires_unix_ms,
        })
    }
}

struct P256Point<'a>(&'a [u8]);

impl PublicKeyData for P256Point<'_> {
    fn der_bytes(&self) -> &[u8] {
        self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ECDSA_P256_SHA256
    }
}

/// Signing rebuilds the issuer from these parameters, so the subject must never change.
fn authority_params(id: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = common_name(&format!("{BUILTIN_CA_NAME} {id}"));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

fn common_name(name: &str) -> DistinguishedName {
    let mut subject = DistinguishedName::new();
    subject.push(DnType::CommonName, name);
    subject
}

/// Returns the end of the period. It starts a day early, for hosts whose clock is behind.
fn set_validity(
    params: &mut CertificateParams,
    now_unix_ms: u64,
    lifetime: Duration,
) -> Result<u64, Error> {
    let at = |seconds: u64| {
        let seconds = i64::try_from(seconds).map_err(|_| Error::Validity)?;
        OffsetDateTime::from_unix_timestamp(seconds).map_err(|_| Error::Validity)
    };
    let now = now_unix_ms / 1000;
    let end = now.saturating_add(lifetime.as_secs());
    params.not_before = at(now.saturating_sub(DAY.as_secs()))?;
    params.not_after = at(end)?;
    Ok(end * 1000)
}

fn secret_id(derived: &[u8; 32]) -> String {
    hex::encode(&digest(&SHA256, derived).as_ref()[..8])
}

fn cipher(derived: &[u8; 32]) -> Option<LessSafeKey> {
    let key = UnboundKey::new(&CHACHA20_POLY1305, derived).ok()?;
    Some(LessSafeKey::new(key))
}

/// Returns the nonce and the ciphertext, in hex. The CA's id is authenticated with them.
fn encrypt(derived: &[u8; 32], id: &str, key: &[u8]) -> Result<String, Error> {
    let random: [u8; NONCE_LEN] = rand::random();
    let nonce = Nonce::assume_unique_for_key(random);
    let mut data = key.to_vec();
    cipher(derived)
        .ok_or(Error::Encrypt)?
        .seal_in_place_append_tag(nonce, Aad::from(id.as_bytes()), &mut data)
        .map_err(|_| Error::Encrypt)?;
    Ok(format!("{}{}", hex::encode(random), hex::encode(data)))
}

fn private_key(authority: &Authority, secret: &ClusterSecret) -> Option<Vec<u8>> {
    secret.derive_all(KEY_PURPOSE).iter().find_map(|derived| {
        let encrypted = authority.encrypted_keys.get(&secret_id(derived))?;
        let mut bytes = hex::decode(encrypted).ok()?;
        let (nonce, data) = bytes.split_at_mut_checked(NONCE_LEN)?;
        let nonce = Nonce::try_assume_unique_for_key(nonce).ok()?;
        let associated = Aad::from(authority.id.as_bytes());
        let key = cipher(derived)?.open_in_place(nonce, associated, data);
        Some(key.ok()?.to_vec())
    })
}

#[cfg(test)]
mod tests {
    use cluster_host::clock::now_unix_ms;

    use std::sync::Arc;

    use rustls::RootCertStore;
    use rustls::pki_types::pem::PemObject as _;
    use rustls::pki_types::{CertificateDer, UnixTime};
    use rustls::server::WebPkiClientVerifier;

    use super::*;

    fn secret(text: &str) -> ClusterSecret {
        ClusterSecret::new(text.as_bytes())
    }

    #[test]
    fn ca_key_is_readable_only_with_the_secret_and_for_its_own_ca() {
        let mut authority = create_authority(&secret("one"), now_unix_ms()).unwrap();
        assert!(authority.is_readable_with(&secret_ids(&secret("one"))));
        assert!(Signer::open(&authority, &secret("one")).is_ok());
        let error = Signer::open(&authority, &secret("two")).err().unwrap();
        assert!(error.to_string().contains("rotate-ca"), "{error}");
        for known in ["one", "two"] {
            let copies = missing_copies(&authority, &secret(known)).unwrap();
            assert!(copies.is_empty());
        }
        authority.id = "40000000".to_owned();
        assert!(Signer::open(&authority, &secret("one")).is_err());
    }

    #[test]
    fn only_a_client_certificate_authenticates_a_client() {
        let now = now_unix_ms();
        let authority = create_authority(&secret("one"), now).unwrap();
        let der = |pem: &str| CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(der(&authority.certificate)).unwrap();
        let provider = cluster_host::tls::provider();
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider);
        let verifier = verifier.build().unwrap();
        let is_accepted = |issued: &Issued| {
            let verified = verifier.verify_client_cert(&der(&issued.pem), &[], UnixTime::now());
            verified.is_ok()
        };

        let signer = Signer::open(&authority, &secret("one")).unwrap();
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap();
        let client = signer.client("alice", key.public_key_raw(), now, DAY);
        let client = client.unwrap();
        assert!(is_accepted(&client));
        assert!(authority.has_issued(&client.serial));
        let (server, _) = signer.server("a", &["a".to_owned()], now, DAY).unwrap();
        assert!(!is_accepted(&server));
        assert!(signer.client("alice", b"short", now, DAY).is_err());
    }
}
