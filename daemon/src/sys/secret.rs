//! The cluster secret, the admin token and redaction of secrets.
//!
//! Calls between members carry an HMAC made with the cluster secret, which keeps out unknown hosts
//! and other clusters. It does not cover the message body and so does not replace TLS.

use std::fmt;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use ipnet::IpNet;
use ring::{hkdf, hmac};
use tokio::time::Instant;

/// gRPC metadata key that carries the HMAC.
pub const PROOF_KEY: &str = "clusterd-proof";

/// Minimum length of a secret in bytes.
pub const MIN_SECRET_LEN: usize = 16;

/// Limits log volume: a member with the wrong secret calls many times a second.
const MISMATCH_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The secret shared by all members.
#[derive(Clone)]
pub struct ClusterSecret {
    key: hmac::Key,
    site_seed: [u8; 32],
    mismatch_logged: Arc<Mutex<Option<Instant>>>,
}

impl fmt::Debug for ClusterSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClusterSecret(..)")
    }
}

/// The fields of a call that its HMAC covers.
#[derive(Clone, Copy, Debug)]
pub struct Call<'a> {
    /// Empty before the group has formed.
    pub cluster_id: &'a str,
    /// 0 before the group has formed.
    pub generation: u64,
    /// Node id or member name of the caller.
    pub from: &'a str,
    /// Node id or member name of the recipient.
    pub to: &'a str,
    /// The method's name.
    pub method: &'a str,
}

impl ClusterSecret {
    /// Creates a secret from its raw bytes.
    pub fn new(bytes: &[u8]) -> ClusterSecret {
        let mut site_seed = [0; 32];
        hkdf::Salt::new(hkdf::HKDF_SHA256, b"clusterd")
            .extract(bytes)
            .expand(&[b"site signing key 1"], hkdf::HKDF_SHA256)
            .and_then(|key| key.fill(&mut site_seed))
            .expect("the seed has the length of one hash");
        ClusterSecret {
            key: hmac::Key::new(hmac::HMAC_SHA256, bytes),
            site_seed,
            mismatch_logged: Arc::default(),
        }
    }

    /// The seed of the key that signs messages to the paired site.
    pub fn site_seed(&self) -> &[u8] {
        &self.site_seed
    }

    /// The HMAC for `call`, in hex.
    pub fn proof(&self, call: &Call<'_>) -> String {
        hex::encode(hmac::sign(&self.key, message(call).as_bytes()))
    }

    /// Verifies the HMAC for `call` in constant time, and logs a mismatch.
    pub fn verify(&self, call: &Call<'_>, proof: &str) -> bool {
        let is_proven = hex::decode(proof)
            .is_ok_and(|tag| hmac::verify(&self.key, message(call).as_bytes(), &tag).is_ok());
        if !is_proven {
            self.log_mismatch(call.from);
        }
        is_proven
    }

    fn log_mismatch(&self, from: &str) {
        let mut logged = self
            .mismatch_logged
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        if logged.is_some_and(|at| at.elapsed() < MISMATCH_LOG_INTERVAL) {
            return;
        }
        *logged = Some(Instant::now());
        drop(logged);
        // The caller is not authenticated, so its name is arbitrary text.
        let from: String = from.escape_default().take(64).collect();
        tracing::warn!(
            from,
            reason = "secret-mismatch",
            "rejected a call made with a different cluster secret; security.cluster_secret must be the same on every member"
        );
    }
}

fn message(call: &Call<'_>) -> String {
    let Call {
        cluster_id,
        generation,
        from,
        to,
        method,
    } = call;
    format!("{cluster_id}|{generation}|{from}|{to}|{method}")
}

/// The token that authorizes administrative requests. Both sides are hashed before the comparison,
/// so that it takes constant time for any length.
#[derive(Clone)]
pub struct AdminToken {
    key: hmac::Key,
    expected: Vec<u8>,
    from: Vec<IpNet>,
}

impl fmt::Debug for AdminToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AdminToken(..)")
    }
}

impl AdminToken {
    /// Creates a token; surrounding whitespace is ignored.
    pub fn new(text: &str) -> AdminToken {
        let key = hmac::Key::new(hmac::HMAC_SHA256, b"clusterd admin token");
        let expected = hmac::sign(&key, text.trim().as_bytes()).as_ref().to_vec();
        AdminToken {
            key,
            expected,
            from: Vec::new(),
        }
    }

    /// Accepts the token only from these networks, or from anywhere if the list is empty.
    pub fn only_from(self, networks: Vec<IpNet>) -> AdminToken {
        AdminToken {
            from: networks,
            ..self
        }
    }

    /// Whether the token is accepted from a client at this address.
    pub fn is_allowed_from(&self, address: Option<IpAddr>) -> bool {
        // An IPv4 client of a listener on `[::]` has an IPv4-mapped IPv6 address.
        let address = address.map(|address| address.to_canonical());
        let is_in = |network: &IpNet| address.is_some_and(|address| network.contains(&address));
        self.from.is_empty() || self.from.iter().any(is_in)
    }

    /// Whether `given` is the token.
    pub fn matches(&self, given: &str) -> bool {
        hmac::verify(&self.key, given.trim().as_bytes(), &self.expected).is_ok()
    }
}

/// Replacement text for a secret.
const MASK: &str = "***";

/// Shorter secrets are not redacted, because they would match parts of other words.
const MIN_MASKED_LEN: usize = 4;

/// Redacts secrets from text that leaves this member.
#[derive(Clone)]
pub struct Redactor {
    /// Longest first, so that a secret contained in another does not leave the longer one partly
    /// visible.
    texts: Vec<String>,
}

impl fmt::Debug for Redactor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Masks(..)")
    }
}

impl Redactor {
    /// Redacts these secrets, both verbatim and escaped as in a quoted string.
    pub fn new(secrets: Vec<String>) -> Redactor {
        let quoted = |text: &String| {
            let quoted = format!("{text:?}");
            quoted[1..quoted.len() - 1].to_owned()
        };
        let both = secrets.iter().flat_map(|text| [text.clone(), quoted(text)]);
        let mut texts: Vec<String> = both.filter(|text| text.len() >= MIN_MASKED_LEN).collect();
        texts.sort_by_key(|text| std::cmp::Reverse(text.len()));
        texts.dedup();
        Redactor { texts }
    }

    /// Returns `text` with every secret replaced.
    pub fn redact(&self, text: &str) -> String {
        let mut redacted = text.to_owned();
        for secret in &self.texts {
            redacted = redacted.replace(secret, MASK);
        }
        redacted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call<'a>(from: &'a str, method: &'a str) -> Call<'a> {
        Call {
            cluster_id: "c1",
            generation: 1,
            from,
            to: "2",
            method,
        }
    }

    #[test]
    fn signature_is_valid_only_for_its_call_and_secret() {
        let secret = ClusterSecret::new(b"0123456789abcdef");
        let proof = secret.proof(&call("1", "Vote"));
        assert!(secret.verify(&call("1", "Vote"), &proof));
        assert!(!secret.verify(&call("3", "Vote"), &proof));
        assert!(!secret.verify(&call("1", "AppendEntries"), &proof));
        assert!(!ClusterSecret::new(b"another").verify(&call("1", "Vote"), &proof));
        for bad in ["", "zz", "é", &proof[1..]] {
            assert!(!secret.verify(&call("1", "Vote"), bad), "{bad}");
        }
    }

    #[test]
    fn token_must_match_in_full() {
        let token = AdminToken::new("open sesame\n");
        assert!(token.matches("open sesame"));
        for bad in ["", "open", "open sesame!", "Open sesame"] {
            assert!(!token.matches(bad), "{bad}");
        }
    }

    #[test]
    fn secret_is_redacted_wherever_it_appears() {
        let masks = Redactor::new(vec!["pass\"word".into(), "pass".into(), "abc".into()]);
        let text = "a = \"pass\\\"word\", b=pass\"word, pass, abc";
        assert_eq!(masks.redact(text), "a = \"***\", b=***, ***, abc");
        assert_eq!(format!("{masks:?}"), "Masks(..)");
    }
}
