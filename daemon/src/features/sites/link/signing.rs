//! Signs and verifies the messages between paired sites.
//!
//! A signature covers the kind of message, the signer's side, the pairing and the caller's nonce. A
//! message therefore cannot be replayed as a reply to another request, or sent back to its own site,
//! even if both sites have the same key.
//!
//! During a rotation of the cluster secret, a message is also signed with the key of the alternate
//! secret. In a reply, that signature covers the current key, which the other site then stores.

use cluster_core::WalEnd;
use cluster_core::features::sites::state::{Pairing, Side, SiteReport, SiteTerm};
use cluster_proto::v1;
use ring::signature::{ED25519, Ed25519KeyPair, KeyPair as _, UnparsedPublicKey};

use super::PollError;
use crate::sys::secret::ClusterSecret;

const REQUEST: &[u8] = b"clusterd site request 1";
const REPLY: &[u8] = b"clusterd site reply 1";
const ALTERNATE_REPLY: &[u8] = b"clusterd site reply and key 1";
const KEY_PURPOSE: &str = "site signing key 1";
const NONCE_BYTES: usize = 32;
/// Precedes a position, so that no release can decode it as a report.
const NO_QUORUM: &[u8] = b"no quorum ";

/// A cluster's signing key. Every member derives the same one from the cluster secret.
pub struct SiteKey {
    current: Ed25519KeyPair,
    alternate: Option<Ed25519KeyPair>,
}

impl SiteKey {
    /// Derives the key.
    pub fn new(secret: &ClusterSecret) -> SiteKey {
        let pair = |seed: &[u8; 32]| {
            Ed25519KeyPair::from_seed_unchecked(seed).expect("any 32 bytes are a valid seed")
        };
        SiteKey {
            current: pair(&secret.derive(KEY_PURPOSE)),
            alternate: secret.derive_all(KEY_PURPOSE).get(1).map(pair),
        }
    }

    /// The public key, in hexadecimal.
    pub fn public(&self) -> String {
        hex::encode(self.current.public_key().as_ref())
    }

    /// A request with a new nonce.
    pub fn request(&self, pairing: &Pairing) -> v1::SiteReportRequest {
        let nonce = rand::random::<[u8; NONCE_BYTES]>().to_vec();
        v1::SiteReportRequest {
            pairing_id: pairing.id.clone(),
            signature: sign(&self.current, pairing, &[REQUEST, &nonce]),
            alternate_signature: self.sign_alternate(pairing, &[REQUEST, &nonce]),
            nonce,
        }
    }

    /// The reply to a request of the other site.
    ///
    /// # Errors
    /// The request is for another pairing, or was not signed by the other site.
    pub fn reply(
        &self,
        pairing: &Pairing,
        request: &v1::SiteReportRequest,
        report: impl FnOnce() -> Vec<u8>,
        is_raft_leader: bool,
    ) -> Result<v1::SiteReportReply, PollError> {
        if request.pairing_id != pairing.id {
            return Err(PollError::NotPaired);
        }
        if request.nonce.len() != NONCE_BYTES {
            return Err(PollError::KeyMismatch);
        }
        let fields: [&[u8]; 2] = [REQUEST, &request.nonce];
        verify(pairing, &fields, &request.signature)
            .or_else(|_| verify(pairing, &fields, &request.alternate_signature))?;
        let (report, flag) = (report(), [u8::from(is_raft_leader)]);
        let (nonce, public_key) = (request.nonce.as_slice(), self.public());
        let with_key: [&[u8]; 5] = [
            ALTERNATE_REPLY,
            nonce,
            &flag,
            &report,
            public_key.as_bytes(),
        ];
        let alternate_signature = self.sign_alternate(pairing, &with_key);
        Ok(v1::SiteReportReply {
            signature: sign(&self.current, pairing, &[REPLY, nonce, &flag, &report]),
            report,
            is_raft_leader,
            alternate_signature,
            public_key,
        })
    }

    fn sign_alternate(&self, pairing: &Pairing, fields: &[&[u8]]) -> Vec<u8> {
        let key = self.alternate.as_ref();
        key.map_or_else(Vec::new, |key| sign(key, pairing, fields))
    }
}

fn sign(key: &Ed25519KeyPair, pairing: &Pairing, fields: &[&[u8]]) -> Vec<u8> {
    let message = message(pairing.side == Side::First, pairing, fields);
    key.sign(&message).as_ref().to_vec()
}

/// The other site's new key, if the stored key has signed it and the rest of the reply.
pub(super) fn new_key(
    pairing: &Pairing,
    nonce: &[u8],
    reply: &v1::SiteReportReply,
) -> Option<String> {
    let key = &reply.public_key;
    if *key == pairing.other_key || !hex::decode(key).is_ok_and(|key| key.len() == 32) {
        return None;
    }
    let flag = [u8::from(reply.is_raft_leader)];
    let fields: [&[u8]; 5] = [ALTERNATE_REPLY, nonce, &flag, &reply.report, key.as_bytes()];
    verify(pairing, &fields, &reply.alternate_signature).ok()?;
    Some(key.clone())
}

/// What a member without a quorum signs instead of a report.
pub fn position_without_quorum(term: &SiteTerm, end: WalEnd) -> Vec<u8> {
    let position = serde_json::to_vec(&(term, end)).expect("a position has only string keys");
    [NO_QUORUM, &position].concat()
}

/// Verifies and decodes the other site's reply to the request with `nonce`.
pub(super) fn open_reply(
    pairing: &Pairing,
    nonce: &[u8],
    reply: &v1::SiteReportReply,
) -> Result<SiteReport, PollError> {
    let flag = [u8::from(reply.is_raft_leader)];
    if new_key(pairing, nonce, reply).is_none() {
        let fields: [&[u8]; 4] = [REPLY, nonce, &flag, &reply.report];
        verify(pairing, &fields, &reply.signature)?;
    }
    let invalid = |error: serde_json::Error| {
        PollError::NoAnswer(format!("could not decode its report: {error}"))
    };
    if let Some(position) = reply.report.strip_prefix(NO_QUORUM) {
        let (term, end) = serde_json::from_slice(position).map_err(invalid)?;
        return Err(PollError::NoQuorum(term, end));
    }
    serde_json::from_slice(&reply.report).map_err(invalid)
}

/// Verifies a signature of the other site.
fn verify(pairing: &Pairing, fields: &[&[u8]], signature: &[u8]) -> Result<(), PollError> {
    let key = hex::decode(&pairing.other_key).map_err(|_| PollError::KeyMismatch)?;
    let message = message(pairing.side != Side::First, pairing, fields);
    UnparsedPublicKey::new(&ED25519, key)
        .verify(&message, signature)
        .map_err(|_| PollError::KeyMismatch)
}

/// The signed bytes. Each field is preceded by its length, so that their boundaries are signed too.
fn message(is_from_first: bool, pairing: &Pairing, fields: &[&[u8]]) -> Vec<u8> {
    let mut bytes = vec![u8::from(is_from_first)];
    for field in fields.iter().copied().chain([pairing.id.as_bytes()]) {
        bytes.extend((field.len() as u64).to_be_bytes());
        bytes.extend(field);
    }
    bytes
}
