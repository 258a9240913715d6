//! Replicated state for authentication, authorization, auditing and alert delivery.

pub mod access;
pub mod audit;
pub mod peers;
pub mod tls;

use serde::{Deserialize, Serialize};

use crate::base::delivery::WebhooksState;
use access::AccessState;
use audit::AuditState;
use peers::PeersState;
use tls::TlsState;

/// The state added by feature version 6. It is empty until every member supports that version.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct SecurityState {
    /// Named tokens and the roles of client certificates.
    #[serde(skip_serializing_if = "is_default")]
    pub access: AccessState,
    /// The newest entries of the audit log.
    #[serde(skip_serializing_if = "is_default")]
    pub audit: AuditState,
    /// What members require of each other.
    #[serde(skip_serializing_if = "is_default")]
    pub peers: PeersState,
    /// The built-in certificate authorities.
    #[serde(skip_serializing_if = "is_default")]
    pub tls: TlsState,
    /// How far each webhook has been delivered.
    #[serde(skip_serializing_if = "is_default")]
    pub webhooks: WebhooksState,
}

impl SecurityState {
    /// Whether no command of feature version 6 has changed it.
    pub fn is_empty(&self) -> bool {
        is_default(self)
    }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
