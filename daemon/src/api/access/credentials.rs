//! Finds the role of the token or client certificate in a request.

use axum::http::{HeaderMap, header};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use cluster_core::features::security::state::access::{AccessState, Binding, Role, TOKEN_PREFIX};

use super::Protocol;
use crate::features::security::ops::access::token_hash;
use crate::sys::secret::AdminToken;
use crate::sys::tls::{ClientCertificate, Issuer};

/// A valid credential.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Credential {
    /// `token:NAME`, `certificate:CN` or `member-host`; `None` for the admin token, which is shared.
    pub(crate) name: Option<String>,
    pub(crate) role: Role,
    pub(crate) expires_unix_ms: Option<u64>,
}

/// Why a request has no valid token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TokenProblem {
    Missing,
    /// It is not the admin token, and does not have the form of a named token.
    Mismatch,
    /// It has the form of a named token, but the cluster does not know it.
    Unknown,
    Expired,
}

/// The token in the `Authorization` header.
pub(crate) struct PresentedToken {
    text: String,
    /// Whether it is the password of Basic authentication, which browsers store and resend.
    pub(crate) is_basic: bool,
}

impl PresentedToken {
    /// Reads a Bearer token. HTTP also accepts Basic authentication, as Patroni's clients use it.
    pub(crate) fn read(headers: &HeaderMap, protocol: Protocol) -> Result<Self, TokenProblem> {
        let value = headers.get(header::AUTHORIZATION);
        let value = value.and_then(|value| value.to_str().ok());
        let value = value.ok_or(TokenProblem::Missing)?.trim();
        let (scheme, rest) = value.split_once(' ').ok_or(TokenProblem::Mismatch)?;
        let is_basic = protocol == Protocol::Http && scheme.eq_ignore_ascii_case("basic");
        let text = if is_basic {
            basic_password(rest)
        } else {
            scheme
                .eq_ignore_ascii_case("bearer")
                .then(|| rest.to_owned())
        };
        let text = text.ok_or(TokenProblem::Mismatch)?;
        Ok(PresentedToken { text, is_basic })
    }

    pub(crate) fn verify(
        &self,
        [admin_tokens, host_tokens]: [&[AdminToken]; 2],
        access: &AccessState,
        unix_ms: u64,
    ) -> Result<Credential, TokenProblem> {
        let text = self.text.trim();
        if admin_tokens.iter().any(|token| token.matches(text)) {
            return Ok(Credential {
                name: None,
                role: Role::Admin,
                expires_unix_ms: None,
            });
        }
        if host_tokens.iter().any(|token| token.matches(text)) {
            return Ok(Credential {
                name: Some("member-host".to_owned()),
                role: Role::Viewer,
                expires_unix_ms: None,
            });
        }
        if !text.starts_with(TOKEN_PREFIX) {
            return Err(TokenProblem::Mismatch);
        }
        // The duration of this comparison reveals part of a hash at most, not of a token.
        let hash = token_hash(text);
        let found = access.tokens.iter().find(|(_, token)| token.sha256 == hash);
        let (name, token) = found.ok_or(TokenProblem::Unknown)?;
        unexpired(format!("token:{name}"), &token.binding, unix_ms).ok_or(TokenProblem::Expired)
    }
}

/// Decodes `user:password` (RFC 7617) and ignores the user name.
fn basic_password(encoded: &str) -> Option<String> {
    let decoded = BASE64_STANDARD.decode(encoded.trim()).ok()?;
    let text = String::from_utf8(decoded).ok()?;
    let (_, password) = text.split_once(':')?;
    Some(password.to_owned())
}

fn unexpired(name: String, binding: &Binding, unix_ms: u64) -> Option<Credential> {
    (!binding.is_expired(unix_ms)).then_some(Credential {
        name: Some(name),
        role: binding.role,
        expires_unix_ms: binding.expires_unix_ms,
    })
}

/// The handshake has checked the expiry, but a connection can outlive its certificate.
pub(crate) fn is_current(certificate: &ClientCertificate, unix_ms: u64) -> bool {
    u64::try_from(certificate.not_after_unix).is_ok_and(|end| unix_ms / 1000 <= end)
}

/// Returns the role of a certificate that the handshake has verified.
pub(crate) fn of_certificate(
    certificate: &ClientCertificate,
    access: &AccessState,
    unix_ms: u64,
) -> Option<Credential> {
    let name = &certificate.common_name;
    let binding = match certificate.issuer {
        Issuer::External => access.common_names.get(name)?,
        Issuer::BuiltIn => {
            let issued = access.issued.get(&certificate.serial);
            &issued.filter(|issued| issued.common_name == *name)?.binding
        }
        Issuer::Member => return None,
    };
    unexpired(format!("certificate:{name}"), binding, unix_ms)
        .filter(|_| is_current(certificate, unix_ms))
}

#[cfg(test)]
mod tests {
    use cluster_core::features::security::state::access::IssuedCertificate;

    use super::*;

    #[test]
    fn certificate_has_a_role_only_under_its_own_issuer_and_until_it_expires() {
        let binding = |role| Binding {
            role,
            created_unix_ms: 0,
            expires_unix_ms: None,
            by: String::new(),
        };
        let mut access = AccessState::default();
        let common_name = "alice".to_owned();
        let issued = IssuedCertificate {
            common_name: common_name.clone(),
            binding: binding(Role::Viewer),
        };
        access.issued.insert("a1".to_owned(), issued);
        access
            .common_names
            .insert(common_name, binding(Role::Admin));
        for (issuer, name, serial, unix_ms, expected) in [
            (Issuer::External, "alice", "a1", 0, Some(Role::Admin)),
            (Issuer::External, "alice", "a1", 11_000, None),
            (Issuer::External, "bob", "a1", 0, None),
            (Issuer::BuiltIn, "alice", "a1", 0, Some(Role::Viewer)),
            (Issuer::BuiltIn, "alice", "a1", 11_000, None),
            (Issuer::BuiltIn, "alice", "b2", 0, None),
            (Issuer::BuiltIn, "bob", "a1", 0, None),
            (Issuer::Member, "alice", "a1", 0, None),
        ] {
            let certificate = ClientCertificate {
                issuer,
                common_name: name.to_owned(),
                serial: serial.to_owned(),
                not_after_unix: 10,
            };
            let role = of_certificate(&certificate, &access, unix_ms).map(|found| found.role);
            assert_eq!(role, expected, "{certificate:?} at {unix_ms}");
        }
    }
}
