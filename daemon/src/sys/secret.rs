//! The cluster secret, the admin token and redaction of secrets.
//!
//! Calls between members carry an HMAC made with the cluster secret (see `peer::handshake`), and
//! other keys are derived from it.

use std::fmt;
use std::sync::Arc;

use cluster_host::shared_secrets::digest;
use parking_lot::RwLock;
use ring::{hkdf, hmac};

use super::replay::ReplayGuard;

/// The secret shared by all members. Clones share their replay protection.
#[derive(Clone)]
pub struct ClusterSecret {
    current: Keys,
    /// Accepted but not used, during a rotation.
    alternate: Option<Keys>,
    replay: Arc<ReplayGuard>,
}

/// The keys of one secret.
#[derive(Clone)]
struct Keys {
    signing: hmac::Key,
    root: hkdf::Prk,
}

impl Keys {
    fn new(bytes: &[u8]) -> Keys {
        Keys {
            signing: hmac::Key::new(hmac::HMAC_SHA256, bytes),
            root: hkdf::Salt::new(hkdf::HKDF_SHA256, b"clusterd").extract(bytes),
        }
    }

    fn derive(&self, purpose: &str) -> [u8; 32] {
        let mut derived = [0; 32];
        self.root
            .expand(&[purpose.as_bytes()], hkdf::HKDF_SHA256)
            .and_then(|key| key.fill(&mut derived))
            .expect("the key has the length of one hash");
        derived
    }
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

impl fmt::Display for Call<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Call {
            cluster_id,
            generation,
            from,
            to,
            method,
        } = self;
        write!(f, "{cluster_id}|{generation}|{from}|{to}|{method}")
    }
}

impl ClusterSecret {
    /// Creates a secret from its raw bytes.
    pub fn new(bytes: &[u8]) -> ClusterSecret {
        ClusterSecret {
            current: Keys::new(bytes),
            alternate: None,
            replay: Arc::default(),
        }
    }

    /// Also accepts what was signed with `bytes`.
    pub fn with_alternate(self, bytes: Option<&[u8]>) -> ClusterSecret {
        ClusterSecret {
            alternate: bytes.map(Keys::new),
            ..self
        }
    }

    /// A key for `purpose`, derived from the current secret.
    pub fn derive(&self, purpose: &str) -> [u8; 32] {
        self.current.derive(purpose)
    }

    /// The keys for `purpose`: that of the current secret, then that of the alternate.
    pub fn derive_all(&self, purpose: &str) -> Vec<[u8; 32]> {
        self.accepted().map(|keys| keys.derive(purpose)).collect()
    }

    /// The viewer tokens of the members' hosts, the current one first.
    pub fn host_tokens(&self) -> Vec<String> {
        let keys = self.derive_all("host-token").into_iter();
        keys.map(hex::encode).collect()
    }

    /// This process's challenges and counters.
    pub fn replay(&self) -> &ReplayGuard {
        &self.replay
    }

    /// The HMAC of `text` under the current secret, in hex.
    pub fn sign(&self, text: &str) -> String {
        hex::encode(hmac::sign(&self.current.signing, text.as_bytes()))
    }

    /// Verifies the HMAC of `text` under either secret, in constant time.
    pub fn verify(&self, text: &str, signature: &str) -> bool {
        hex::decode(signature).is_ok_and(|tag| {
            self.accepted()
                .any(|keys| hmac::verify(&keys.signing, text.as_bytes(), &tag).is_ok())
        })
    }

    fn accepted(&self) -> impl Iterator<Item = &Keys> {
        std::iter::once(&self.current).chain(&self.alternate)
    }
}

/// The token that authorizes administrative requests, and during a rotation the others that do.
/// Clones share them. Only digests are compared, so the time that it takes reveals no token.
#[derive(Clone, Default)]
pub struct AdminToken(Arc<RwLock<Vec<String>>>);

impl fmt::Debug for AdminToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AdminToken(..)")
    }
}

impl AdminToken {
    /// Creates a token; surrounding whitespace is ignored.
    pub fn new(text: &str) -> AdminToken {
        AdminToken(Arc::new(RwLock::new(vec![digest(text)])))
    }

    /// Accepts exactly the tokens with these digests from now on.
    pub fn replace(&self, digests: Vec<String>) {
        *self.0.write() = digests;
    }

    /// Whether `given` is the token.
    pub fn matches(&self, given: &str) -> bool {
        let accepted = self.0.read();
        accepted.contains(&digest(given))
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
        let proof = secret.sign(&call("1", "Vote").to_string());
        assert!(secret.verify("c1|1|1|2|Vote", &proof));
        assert!(!secret.verify("c1|1|3|2|Vote", &proof));
        assert!(!secret.verify("c1|1|1|2|AppendEntries", &proof));
        assert!(!ClusterSecret::new(b"another").verify("c1|1|1|2|Vote", &proof));
        for bad in ["", "zz", "é", &proof[1..]] {
            assert!(!secret.verify("c1|1|1|2|Vote", bad), "{bad}");
        }
    }

    #[test]
    fn alternate_secret_is_accepted_but_not_used() {
        let (old, new) = (ClusterSecret::new(b"old"), ClusterSecret::new(b"new"));
        let both = ClusterSecret::new(b"old").with_alternate(Some(b"new".as_slice()));
        assert!(both.verify("text", &old.sign("text")));
        assert!(both.verify("text", &new.sign("text")));
        assert_eq!(both.sign("text"), old.sign("text"));
        assert_eq!(both.derive_all("a"), [old.derive("a"), new.derive("a")]);
        assert_ne!(both.derive("a"), both.derive("b"));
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
