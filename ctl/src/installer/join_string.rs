//! The join string: one shell-safe word that leads a new host to the cluster.
//!
//! After the prefix come, in URL-safe Base64: the SHA-256 of the CA's certificate, the token, the
//! endpoints separated by commas, and a checksum. Errors never quote the string.

use std::io::{self, BufRead as _, IsTerminal as _, Read as _};

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use cluster_core::base::address::Address;
use cluster_core::features::security::state::access::TOKEN_PREFIX;
use ring::digest::{SHA256, digest};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use crate::exit::{CliError, ExitKind};

const CHECKSUM_BYTES: usize = 4;
/// More than any join string.
const MAX_INPUT_BYTES: u64 = 16 * 1024;

/// What the invited host becomes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// A member of the cluster.
    Member,
    /// The first member of its passive site.
    Site,
    /// An application host with its own PgBouncer.
    Application,
}

impl Purpose {
    /// The digit is the version of the format.
    fn prefix(self) -> &'static str {
        match self {
            Purpose::Member => "matriarch_join1_",
            Purpose::Site => "matriarch_site1_",
            Purpose::Application => "matriarch_pool1_",
        }
    }

    /// The command that uses the string.
    pub fn command(self) -> &'static str {
        match self {
            Purpose::Member => "clusterctl join",
            Purpose::Site => "clusterctl init --cluster NAME --follow",
            Purpose::Application => "clusterctl endpoint attach - --passfile FILE",
        }
    }

    /// How to get a string.
    pub fn remedy(self) -> &'static str {
        match self {
            Purpose::Member => "run `clusterctl invite` on a member",
            Purpose::Site => "run `clusterctl invite --site` on the active site",
            Purpose::Application => "run `clusterctl endpoint invite NAME` on a member",
        }
    }
}

/// The SHA-256 of a certificate's DER encoding.
pub type Fingerprint = [u8; 32];

/// The contents of a join string. It has no `Debug`, because it contains a token.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinString {
    /// The gRPC addresses of members that let hosts join.
    pub endpoints: Vec<String>,
    /// Identifies the built-in CA.
    pub authority: Fingerprint,
    /// A named token: an admin's, or a viewer's for an application host.
    pub token: String,
}

/// Returns the fingerprint of a DER certificate.
pub fn fingerprint(der: &[u8]) -> Fingerprint {
    let mut hash = [0; 32];
    hash.copy_from_slice(digest(&SHA256, der).as_ref());
    hash
}

/// Returns the fingerprints of the readable certificates in a PEM bundle.
pub fn fingerprints(pem: &[u8]) -> Vec<Fingerprint> {
    let certificates = CertificateDer::pem_slice_iter(pem).map_while(Result::ok);
    certificates.map(|der| fingerprint(der.as_ref())).collect()
}

fn checksum(payload: &[u8]) -> Vec<u8> {
    digest(&SHA256, payload).as_ref()[..CHECKSUM_BYTES].to_vec()
}

impl JoinString {
    /// Returns the word that the user copies.
    ///
    /// # Errors
    /// The token does not have the form of a named token.
    pub fn encode(&self, purpose: Purpose) -> Result<String, CliError> {
        let digits = self.token.strip_prefix(TOKEN_PREFIX);
        let token = digits.and_then(|digits| hex::decode(digits).ok());
        let token = token.filter(|token| token.len() == 32);
        let token = token.ok_or_else(|| CliError::unexpected("the token has an unknown format"))?;
        let mut payload = self.authority.to_vec();
        payload.extend(token);
        payload.extend(self.endpoints.join(",").bytes());
        let sum = checksum(&payload);
        payload.extend(sum);
        let encoded = BASE64_URL_SAFE_NO_PAD.encode(payload);
        Ok(format!("{}{encoded}", purpose.prefix()))
    }

    /// Parses stdin if the argument is `-`. Otherwise it is the string, which `ps` shows to every user.
    ///
    /// # Errors
    /// The text is not a complete join string for this purpose.
    pub fn read(argument: &str, purpose: Purpose) -> Result<JoinString, CliError> {
        let input = || io::stdin().lock().take(MAX_INPUT_BYTES);
        let text = if argument != "-" {
            // `$(cat FILE)` keeps a byte order mark.
            cluster_host::text::read_from(argument.as_bytes())
        } else if io::stdin().is_terminal() {
            eprint!("Paste the join string: ");
            let mut line = String::new();
            input().read_line(&mut line).map(|_| line)
        } else {
            cluster_host::text::read_from(input())
        };
        let text = text.map_err(|error| {
            let text = format!("could not read the join string from stdin: {error}");
            CliError::new(ExitKind::Usage, text)
        })?;
        JoinString::parse(&text, purpose)
    }

    fn parse(text: &str, purpose: Purpose) -> Result<JoinString, CliError> {
        let usage = |message: &str| CliError::new(ExitKind::Usage, message);
        let text = text.trim();
        let (prefix, remedy) = (purpose.prefix(), purpose.remedy());
        let Some(encoded) = text.strip_prefix(prefix) else {
            let mut purposes = [Purpose::Member, Purpose::Site, Purpose::Application].into_iter();
            let cause = match purposes.find(|other| text.starts_with(other.prefix())) {
                Some(other) => format!("this string is for `{}`", other.command()),
                None => format!("this is not a join string, which starts with {prefix}"),
            };
            return Err(usage(&format!("{cause}; {remedy} to get the right one")));
        };
        if encoded.contains(char::is_whitespace) {
            return Err(usage(
                "the join string contains a space or a line break; copy it again as one word",
            ));
        }
        decode(encoded).ok_or_else(|| {
            usage("the join string is truncated or damaged; copy all of it again as one word")
        })
    }
}

fn decode(encoded: &str) -> Option<JoinString> {
    let bytes = BASE64_URL_SAFE_NO_PAD.decode(encoded).ok()?;
    let (payload, sum) = bytes.split_at(bytes.len().checked_sub(CHECKSUM_BYTES)?);
    if checksum(payload) != sum {
        return None;
    }
    let (authority, rest) = payload.split_first_chunk::<32>()?;
    let (token, endpoints) = rest.split_first_chunk::<32>()?;
    let endpoints = std::str::from_utf8(endpoints).ok()?.split(',');
    let endpoints: Vec<String> = endpoints.map(str::to_owned).collect();
    if endpoints
        .iter()
        .any(|text| text.parse::<Address>().is_err())
    {
        return None;
    }
    Some(JoinString {
        endpoints,
        authority: *authority,
        token: format!("{TOKEN_PREFIX}{}", hex::encode(token)),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> JoinString {
        JoinString {
            endpoints: vec!["db1.example:8009".to_owned(), "[fd00::2]:8009".to_owned()],
            authority: fingerprint(b"a certificate"),
            token: format!("{TOKEN_PREFIX}{}", "fb".repeat(32)),
        }
    }

    fn problem(text: &str) -> String {
        JoinString::parse(text, Purpose::Member)
            .err()
            .expect("an error")
            .message
    }

    #[test]
    fn string_is_one_shell_word_and_survives_pasting() {
        let word = sample().encode(Purpose::Member).unwrap();
        let is_safe = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
        assert!(word.chars().all(is_safe), "{word}");
        for text in [
            word.clone(),
            format!("\u{feff}{word}\r\n"),
            format!("    {word}\n"),
        ] {
            let parsed = JoinString::read(&text, Purpose::Member);
            assert!(parsed.ok() == Some(sample()), "{text}");
        }
    }

    #[test]
    fn every_truncation_and_typo_is_detected() {
        let word = sample().encode(Purpose::Member).unwrap();
        for at in Purpose::Member.prefix().len()..word.len() {
            assert!(problem(&word[..at]).contains("truncated"), "{at}");
            let other = if word[at..].starts_with('A') {
                "B"
            } else {
                "A"
            };
            let typo = format!("{}{other}{}", &word[..at], &word[at + 1..]);
            assert!(problem(&typo).contains("damaged"), "{at}");
        }
    }

    #[test]
    fn other_mistakes_are_named_without_quoting_the_input() {
        let word = sample().encode(Purpose::Member).unwrap();
        let wrapped = format!("{}\n{}", &word[..80], &word[80..]);
        assert!(problem(&wrapped).contains("line break"));
        assert!(problem("").contains("not a join string"));
        let of_site = sample().encode(Purpose::Site).unwrap();
        assert!(problem(&of_site).contains("is for `clusterctl init"));
        let token = sample().token;
        assert!(!problem(&token).contains(&token));
    }
}
