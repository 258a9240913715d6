//! The built-in certificate authorities, and what each member has installed of them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::base::{MemberName, NodeId};

/// How far built-in TLS is enforced. Members work together only while their modes are adjacent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[derive(strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
pub enum TlsMode {
    /// There is no CA.
    #[default]
    Off,
    /// Members use TLS, and still accept plain text.
    Prefer,
    /// Members refuse plain text, and standbys verify their upstream.
    Require,
}

impl TlsMode {
    /// The name used in the API.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// One certificate authority.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Authority {
    /// Random hex digits. The serial number of every certificate that it issues starts with them.
    pub id: String,
    /// Its self-signed certificate, as PEM.
    pub certificate: String,
    /// When that certificate expires.
    pub expires_unix_ms: u64,
    /// Its private key, encrypted once under each cluster secret in use, by the secret's id.
    pub encrypted_keys: BTreeMap<String, String>,
}

impl Authority {
    /// Whether this CA issued the certificate with this serial number.
    pub fn has_issued(&self, serial: &str) -> bool {
        serial.starts_with(&self.id)
    }

    /// Whether one of the cluster secrets with these ids decrypts the private key.
    pub fn is_readable_with(&self, secrets: &[String]) -> bool {
        secrets
            .iter()
            .any(|secret| self.encrypted_keys.contains_key(secret))
    }
}

/// What one member has installed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Installed {
    /// The member's node id. A replacement has installed nothing.
    pub node: NodeId,
    /// The [`TlsState::revision`] whose mode and trusted CAs are in effect.
    pub revision: u64,
    /// The CA that issued its server certificate; `None` if it has no usable one.
    pub issuer: Option<String>,
    /// The ids of its cluster secrets.
    pub secrets: Vec<String>,
    /// Its PostgreSQL does not present that certificate, because the user has configured `ssl`.
    pub skips_postgres: bool,
}

/// The state of built-in TLS.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct TlsState {
    /// The mode.
    pub mode: TlsMode,
    /// Counts the changes that members must install. 0 if TLS has never been enabled.
    pub revision: u64,
    /// The CA that issues certificates; `None` while the mode is off.
    pub signing: Option<Authority>,
    /// During a rotation, the new CA while it is trusted but does not sign yet.
    pub next: Option<Authority>,
    /// During a rotation, the old CA while it is trusted but signs no longer.
    pub previous: Option<Authority>,
    /// The latest report of each member.
    pub installed: BTreeMap<MemberName, Installed>,
    /// The cluster was formed to require TLS, and its CA has not been discarded since.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub from_formation: bool,
}

impl TlsState {
    /// Whether the members of a new cluster have yet to enable TLS (revision 1) and to require it.
    pub fn is_starting(&self) -> bool {
        self.from_formation && self.revision < 2
    }

    /// The trusted CAs.
    pub fn authorities(&self) -> impl Iterator<Item = &Authority> {
        self.signing.iter().chain(&self.next).chain(&self.previous)
    }

    /// The certificates of the trusted CAs, as PEM.
    pub fn bundle(&self) -> String {
        self.authorities()
            .map(|authority| authority.certificate.as_str())
            .collect()
    }

    /// The report of a member, unless it has been replaced since.
    pub fn report_of(&self, name: &MemberName, node: NodeId) -> Option<&Installed> {
        self.installed
            .get(name)
            .filter(|report| report.node == node)
    }

    /// Whether a member has installed the current mode and trusted CAs.
    pub fn is_current_on(&self, name: &MemberName, node: NodeId) -> bool {
        self.report_of(name, node)
            .is_some_and(|report| report.revision == self.revision)
    }

    /// Whether a member is current and also has a certificate from the signing CA.
    pub fn is_complete_on(&self, name: &MemberName, node: NodeId) -> bool {
        let signing = self.signing.as_ref().map(|authority| &authority.id);
        let report = self.report_of(name, node);
        self.is_current_on(name, node)
            && report.is_some_and(|report| report.issuer.as_ref() == signing)
    }

    /// Whether standbys verify their upstream against the bundle. They cannot if any server may
    /// present another certificate.
    pub fn verifies_replication(&self) -> bool {
        self.mode == TlsMode::Require && !self.has_own_ssl()
    }

    /// Whether a member's PostgreSQL does not present the built-in certificate.
    pub fn has_own_ssl(&self) -> bool {
        self.installed.values().any(|it| it.skips_postgres)
    }
}
