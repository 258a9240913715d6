//! The commands that give a role to a credential or remove it.

use serde::{Deserialize, Serialize};

use crate::base::MemberName;
use crate::features::security::state::access::{Binding, IssuedCertificate, NamedToken};

/// A change to [`crate::features::security::state::access::AccessState`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[allow(missing_docs)]
pub enum AccessCommand {
    /// Adds a named token. It replaces only an expired token of the same name.
    CreateToken { name: String, token: NamedToken },
    /// Removes a named token.
    RevokeToken { name: String },
    /// Sets the role of the external CA's certificates with this common name.
    Bind {
        common_name: String,
        binding: Binding,
    },
    /// Records a certificate of the built-in CA, which has no role without this record.
    RegisterCertificate {
        serial: String,
        certificate: IssuedCertificate,
    },
    /// Removes the role of every certificate with this common name or serial number.
    Unbind { name_or_serial: String },
}

impl AccessCommand {
    /// Whether the leader accepts this command from a member. Any member serves operators.
    pub fn may_come_from(&self, _from: &MemberName) -> bool {
        true
    }
}
