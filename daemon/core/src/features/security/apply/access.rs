//! Applies the commands that give a role to a credential or remove it.
//!
//! The audit log records these changes. The history does not, because it needs no credentials.

use std::collections::BTreeMap;

use crate::base::Rejected;
use crate::cluster::context::{Applied, EntryContext, changed};
use crate::cluster::state::ClusterState;
use crate::features::security::commands::access::AccessCommand;
use crate::features::security::state::access::{
    AccessState, Binding, MAX_CREDENTIALS, check_common_name, check_token_name,
};

pub(super) fn apply(
    state: &mut ClusterState,
    _at: EntryContext,
    command: &AccessCommand,
) -> Result<Applied, Rejected> {
    let access = &mut state.security.access;
    match command {
        AccessCommand::CreateToken { name, token } => {
            check_token_name(name).map_err(refused)?;
            if let Some(existing) = access.tokens.get(name)
                && existing != token
                && !existing.binding.is_expired(token.binding.created_unix_ms)
            {
                return Err(Rejected::Refused(format!(
                    "token {name} already exists; choose another name or revoke it first"
                )));
            }
            insert(&mut access.tokens, name, token, |token| &token.binding)
        }
        AccessCommand::RevokeToken { name } => match access.tokens.remove(name) {
            Some(_) => Ok(Applied::Changed),
            // The text is not quoted, because it may be a secret that was pasted by mistake.
            None => Err(refused(
                "no token has this name (see `clusterctl token list`)",
            )),
        },
        AccessCommand::Bind {
            common_name,
            binding,
        } => {
            check_common_name(common_name).map_err(refused)?;
            let names = &mut access.common_names;
            insert(names, common_name, binding, |binding| binding)
        }
        AccessCommand::RegisterCertificate {
            serial,
            certificate,
        } => {
            check_common_name(&certificate.common_name).map_err(refused)?;
            let issued = &mut access.issued;
            insert(issued, serial, certificate, |issued| &issued.binding)
        }
        AccessCommand::Unbind { name_or_serial } => unbind(access, name_or_serial),
    }
}

fn refused(text: &str) -> Rejected {
    Rejected::Refused(text.to_owned())
}

/// Adds or replaces an entry. Expired entries stay listed until their space is needed.
fn insert<T: Clone + PartialEq>(
    entries: &mut BTreeMap<String, T>,
    key: &str,
    entry: &T,
    binding: fn(&T) -> &Binding,
) -> Result<Applied, Rejected> {
    if entries.len() >= MAX_CREDENTIALS && !entries.contains_key(key) {
        let now = binding(entry).created_unix_ms;
        if !entries.values().any(|old| binding(old).is_expired(now)) {
            return Err(Rejected::Refused(format!(
                "the cluster already has {MAX_CREDENTIALS} credentials of this kind; remove one \
                 first (see `clusterctl access list`)"
            )));
        }
        entries.retain(|_, old| !binding(old).is_expired(now));
    }
    let previous = entries.insert(key.to_owned(), entry.clone());
    Ok(changed(previous.as_ref() != Some(entry)))
}

fn unbind(access: &mut AccessState, text: &str) -> Result<Applied, Rejected> {
    // OpenSSL prints a serial number in upper case, with leading zeros and sometimes colons.
    let digits = text.replace(':', "").to_ascii_lowercase();
    let digits = digits.trim_start_matches('0');
    let count = access.issued.len();
    access
        .issued
        .retain(|serial, issued| serial != digits && issued.common_name != text);
    let was_bound = access.common_names.remove(text).is_some();
    if was_bound || access.issued.len() < count {
        return Ok(Applied::Changed);
    }
    Err(refused(
        "no certificate with this common name or serial number has a role (see `clusterctl access \
         list`)",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::features::security::state::access::{IssuedCertificate, NamedToken, Role};

    fn run(state: &mut ClusterState, command: AccessCommand) -> Result<Applied, Rejected> {
        let at = EntryContext {
            index: 1,
            unix_ms: 0,
        };
        apply(state, at, &command)
    }

    /// A binding that lasts 100 ms from `now`.
    fn binding(now: u64) -> Binding {
        Binding {
            role: Role::Operator,
            created_unix_ms: now,
            expires_unix_ms: Some(now + 100),
            by: "test".to_owned(),
        }
    }

    fn create(name: &str, now: u64) -> AccessCommand {
        AccessCommand::CreateToken {
            name: name.to_owned(),
            token: NamedToken {
                sha256: format!("{now:064x}"),
                binding: binding(now),
            },
        }
    }

    #[test]
    fn token_name_is_reused_only_after_expiry_or_revocation() {
        let state = &mut ClusterState::default();
        assert_eq!(run(state, create("ci", 0)), Ok(Applied::Changed));
        assert_eq!(run(state, create("ci", 0)), Ok(Applied::Unchanged));
        assert!(run(state, create("ci", 99)).is_err());
        assert_eq!(run(state, create("ci", 100)), Ok(Applied::Changed));
        let revoke = |name: &str| AccessCommand::RevokeToken {
            name: name.to_owned(),
        };
        assert_eq!(run(state, revoke("ci")), Ok(Applied::Changed));
        assert_eq!(run(state, create("ci", 101)), Ok(Applied::Changed));
        let error = run(state, revoke("pasted-secret")).unwrap_err();
        assert!(!error.to_string().contains("pasted-secret"));
    }

    #[test]
    fn number_of_tokens_is_bounded_and_expired_ones_make_space() {
        let state = &mut ClusterState::default();
        for number in 0..MAX_CREDENTIALS {
            run(state, create(&format!("t{number}"), 0)).unwrap();
        }
        let before = state.security.access.clone();
        assert!(run(state, create("extra", 99)).is_err());
        assert_eq!(state.security.access, before);
        run(state, create("extra", 100)).unwrap();
        assert_eq!(state.security.access.tokens.len(), 1);
    }

    #[test]
    fn certificate_is_unbound_by_serial_number_or_common_name() {
        let state = &mut ClusterState::default();
        for serial in ["a1b", "c2"] {
            let command = AccessCommand::RegisterCertificate {
                serial: serial.to_owned(),
                certificate: IssuedCertificate {
                    common_name: "alice".to_owned(),
                    binding: binding(0),
                },
            };
            run(state, command).unwrap();
        }
        let bind = AccessCommand::Bind {
            common_name: "alice".to_owned(),
            binding: binding(0),
        };
        run(state, bind).unwrap();
        let unbind = |text: &str| AccessCommand::Unbind {
            name_or_serial: text.to_owned(),
        };
        run(state, unbind("0A:1B")).unwrap();
        assert_eq!(state.security.access.issued.len(), 1);
        run(state, unbind("alice")).unwrap();
        assert_eq!(state.security.access, AccessState::default());
        assert!(run(state, unbind("alice")).is_err());
    }
}
