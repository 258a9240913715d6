//! Roles, and the named tokens and client certificates that have one.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The maximum number of named tokens, of bound common names, and of issued certificates.
pub const MAX_CREDENTIALS: usize = 256;

/// The maximum length of a name in bytes. X.509 has the same limit for a common name.
pub const MAX_NAME_BYTES: usize = 64;

/// The start of every named token, by which secret scanners recognize one.
pub const TOKEN_PREFIX: &str = "matriarch_";

/// The token of a join string is named with this prefix and eight hexadecimal digits.
pub const JOIN_TOKEN_PREFIX: &str = "join-";

/// Whether `clusterctl invite` gives its tokens names of this form.
pub fn is_join_token(name: &str) -> bool {
    let digits = name.strip_prefix(JOIN_TOKEN_PREFIX).unwrap_or_default();
    digits.len() == 8 && digits.bytes().all(|digit| digit.is_ascii_hexdigit())
}

/// A set of permitted operations. Every role includes the viewer's, and admin includes all.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[derive(strum::Display, strum::EnumString, strum::IntoStaticStr)]
#[strum(serialize_all = "kebab-case")]
#[strum(parse_err_ty = UnknownRole, parse_err_fn = unknown_role)]
pub enum Role {
    /// Reads the status, the history and the settings.
    Viewer,
    /// Switches over, restarts and maintains members.
    Operator,
    /// Takes backups and snapshots.
    BackupOperator,
    /// Restores the cluster and moves it between sites.
    DrOperator,
    /// Has the rights of the admin token.
    Admin,
}

impl Role {
    /// Every role.
    pub const ALL: [Role; 5] = [
        Role::Viewer,
        Role::Operator,
        Role::BackupOperator,
        Role::DrOperator,
        Role::Admin,
    ];

    /// The name used on the command line and in the API.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// The text is not the name of a role.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("unknown role, expected viewer, operator, backup-operator, dr-operator or admin")]
pub struct UnknownRole;

fn unknown_role(_: &str) -> UnknownRole {
    UnknownRole
}

/// The role of one credential.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Binding {
    /// The role.
    pub role: Role,
    /// When the binding was requested.
    pub created_unix_ms: u64,
    /// When it ends; `None` if it lasts until it is removed.
    pub expires_unix_ms: Option<u64>,
    /// The actor and the reason.
    pub by: String,
}

impl Binding {
    /// Whether the binding has ended at this time.
    pub fn is_expired(&self, unix_ms: u64) -> bool {
        self.expires_unix_ms.is_some_and(|end| end <= unix_ms)
    }
}

/// A named token. The token itself is not stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NamedToken {
    /// The SHA-256 hash of the token, in hex. A token is random, so the hash needs no salt.
    pub sha256: String,
    /// Its role.
    pub binding: Binding,
}

/// A client certificate that the built-in CA has issued.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct IssuedCertificate {
    /// The subject's common name.
    pub common_name: String,
    /// Its role.
    pub binding: Binding,
}

/// The credentials that have a role.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct AccessState {
    /// Named tokens, by name.
    pub tokens: BTreeMap<String, NamedToken>,
    /// Certificates of the external CA, by common name.
    pub common_names: BTreeMap<String, Binding>,
    /// Certificates of the built-in CA, by serial number in lower-case hex without leading zeros.
    pub issued: BTreeMap<String, IssuedCertificate>,
}

/// Checks the name of a token. The error does not quote the text, which may be a secret.
///
/// # Errors
/// Why the name is invalid.
pub fn check_token_name(name: &str) -> Result<(), &'static str> {
    check_common_name(name)?;
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.@".contains(c);
    if name.chars().all(is_allowed) {
        Ok(())
    } else {
        Err("a token name can contain only letters, digits and the characters - _ . @")
    }
}

/// Checks the common name of a certificate. The error does not quote the text.
///
/// # Errors
/// Why the name is invalid.
pub fn check_common_name(name: &str) -> Result<(), &'static str> {
    if name.contains(TOKEN_PREFIX) && name.len() > MAX_NAME_BYTES / 2 {
        Err("expected a name, but this looks like a token (see `clusterctl access list`)")
    } else if name.is_empty() || name.len() > MAX_NAME_BYTES {
        Err("a name must have 1 to 64 bytes")
    } else if name.contains(char::is_control) || name.trim() != name {
        Err("a name cannot contain control characters, or start or end with a space")
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn role_has_one_name_in_storage_and_on_the_command_line() {
        for role in Role::ALL {
            assert_eq!(role.as_str().parse(), Ok(role));
            assert_eq!(serde_json::to_value(role).unwrap(), role.as_str());
        }
        assert_eq!("root".parse::<Role>(), Err(UnknownRole));
    }

    #[test]
    fn token_is_not_a_valid_name() {
        assert_eq!(check_token_name("ci.deploy@example-1"), Ok(()));
        assert_eq!(check_common_name("Alice Smith"), Ok(()));
        let token = format!("{TOKEN_PREFIX}{}", "a".repeat(48));
        for name in ["", "a b", "a\u{1b}", "é", &"a".repeat(65), &token] {
            assert!(check_token_name(name).is_err(), "{name}");
        }
        assert!(check_common_name(&token).is_err());
    }
}
