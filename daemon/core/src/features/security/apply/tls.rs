//! Applies the commands that manage built-in TLS.
//!
//! A step that could cut off a member is accepted only after every member has installed the
//! previous one.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::{MemberName, NodeId, Rejected};
use crate::cluster::context::{Applied, EntryContext, changed, record_action};
use crate::cluster::state::ClusterState;
use crate::features::history::entry::EventKind;
use crate::features::security::commands::tls::TlsCommand;
use crate::features::security::state::tls::{Authority, Installed, TlsMode, TlsState};

const NOT_ENABLED: &str = "built-in TLS is not enabled (see `clusterctl tls enable`)";

pub(super) fn apply(
    state: &mut ClusterState,
    at: EntryContext,
    command: &TlsCommand,
) -> Result<Applied, Rejected> {
    let (text, by) = match command {
        TlsCommand::Report {
            member,
            installed,
            encrypted_keys,
        } => return report(state, member, installed, encrypted_keys),
        TlsCommand::Enable { .. } if state.security.tls.mode != TlsMode::Off => {
            return Ok(Applied::Unchanged);
        }
        TlsCommand::SetMode { mode, .. } if *mode == state.security.tls.mode => {
            return Ok(Applied::Unchanged);
        }
        TlsCommand::Enable { authority, by } => {
            state.security.tls.mode = TlsMode::Prefer;
            state.security.tls.signing = Some(authority.clone());
            (format!("TLS enabled with CA {}", authority.id), by)
        }
        _ if state.security.tls.mode == TlsMode::Off => return Err(refused(NOT_ENABLED)),
        TlsCommand::SetMode { mode, by } => (set_mode(state, *mode)?, by),
        TlsCommand::TrustNext { authority, by } => (trust_next(state, authority)?, by),
        TlsCommand::SignWithNext { by } => (sign_with_next(state)?, by),
        TlsCommand::DropPrevious { by } => (drop_previous(state)?, by),
    };
    let security = &mut state.security;
    security.tls.revision += 1;
    // The certificates of a discarded CA can never be used again.
    let tls = &security.tls;
    let issued = &mut security.access.issued;
    issued.retain(|serial, _| tls.authorities().any(|it| it.has_issued(serial)));
    record_action(state, at, EventKind::TlsChanged, Some(by.as_str()), text);
    Ok(Applied::Changed)
}

fn refused(text: &str) -> Rejected {
    Rejected::Refused(text.to_owned())
}

fn set_mode(state: &mut ClusterState, mode: TlsMode) -> Result<String, Rejected> {
    match mode {
        TlsMode::Prefer => {}
        TlsMode::Require => require_all(state, TlsState::is_complete_on)?,
        TlsMode::Off if state.security.tls.mode == TlsMode::Require => {
            return Err(refused("TLS is required; set the mode prefer first"));
        }
        TlsMode::Off => {
            require_all(state, TlsState::is_current_on)?;
            state.security.tls = TlsState {
                revision: state.security.tls.revision,
                ..TlsState::default()
            };
        }
    }
    state.security.tls.mode = mode;
    Ok(format!("TLS mode set to {}", mode.as_str()))
}

fn trust_next(state: &mut ClusterState, authority: &Authority) -> Result<String, Rejected> {
    let tls = &mut state.security.tls;
    if tls.next.is_some() {
        return Err(refused(
            "a CA rotation is in progress; continue with `clusterctl tls rotate-ca --sign`",
        ));
    }
    if tls.previous.is_some() {
        return Err(refused(
            "a CA rotation is in progress; end it with `clusterctl tls rotate-ca --finish`",
        ));
    }
    tls.next = Some(authority.clone());
    Ok(format!("new CA {} is trusted", authority.id))
}

fn sign_with_next(state: &mut ClusterState) -> Result<String, Rejected> {
    let Some(next) = &state.security.tls.next else {
        return Err(refused(
            "no new CA is waiting to sign (see `clusterctl tls status`)",
        ));
    };
    let text = format!("new CA {} signs", next.id);
    require_all(state, TlsState::is_current_on)?;
    let tls = &mut state.security.tls;
    tls.previous = std::mem::replace(&mut tls.signing, tls.next.take());
    Ok(text)
}

fn drop_previous(state: &mut ClusterState) -> Result<String, Rejected> {
    let Some(previous) = &state.security.tls.previous else {
        return Err(refused(
            "no old CA is waiting to be dropped (see `clusterctl tls status`)",
        ));
    };
    let text = format!("old CA {} is no longer trusted", previous.id);
    require_all(state, TlsState::is_complete_on)?;
    state.security.tls.previous = None;
    Ok(text)
}

fn require_all(
    state: &ClusterState,
    is_ready: fn(&TlsState, &MemberName, NodeId) -> bool,
) -> Result<(), Rejected> {
    let members = state.members.iter();
    let late: Vec<&str> = members
        .filter(|(name, member)| !is_ready(&state.security.tls, name, member.node))
        .map(|(name, _)| name.as_str())
        .collect();
    if late.is_empty() {
        return Ok(());
    }
    Err(Rejected::Refused(format!(
        "the current certificates are not installed on {} (see `clusterctl tls status`)",
        late.join(", ")
    )))
}

/// Records a report. A copy of a private key stays while any member has its secret, so members at
/// different stages of a secret rotation never undo each other's work.
fn report(
    state: &mut ClusterState,
    member: &MemberName,
    installed: &Installed,
    encrypted_keys: &BTreeMap<String, BTreeMap<String, String>>,
) -> Result<Applied, Rejected> {
    if !state.members.contains_key(member) {
        return Err(Rejected::UnknownMember(member.clone()));
    }
    let (members, tls) = (&state.members, &mut state.security.tls);
    if tls.mode == TlsMode::Off {
        return Ok(Applied::Unchanged);
    }
    let before = tls.clone();
    tls.installed.insert(member.clone(), installed.clone());
    tls.installed.retain(|name, _| members.contains_key(name));
    let has_every_report = tls.installed.len() == members.len();
    let reports = tls.installed.values();
    let in_use: BTreeSet<String> = reports.flat_map(|it| it.secrets.clone()).collect();
    let authorities = [&mut tls.signing, &mut tls.next, &mut tls.previous];
    for authority in authorities.into_iter().flatten() {
        let copies = &mut authority.encrypted_keys;
        for (secret, key) in encrypted_keys.get(&authority.id).into_iter().flatten() {
            copies.entry(secret.clone()).or_insert_with(|| key.clone());
        }
        // If no member can read the key, an operator may still supply the old secret.
        if has_every_report && copies.keys().any(|secret| in_use.contains(secret)) {
            copies.retain(|secret, _| in_use.contains(secret));
        }
    }
    Ok(changed(*tls != before))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::{Addresses, Member, MemberKind, Tags};

    fn run(state: &mut ClusterState, command: TlsCommand) -> Result<Applied, Rejected> {
        let at = EntryContext {
            index: 1,
            unix_ms: 0,
        };
        let before = state.clone();
        let result = apply(state, at, &command);
        assert_eq!(result == Ok(Applied::Changed), *state != before);
        result
    }

    fn authority(id: &str) -> Authority {
        Authority {
            id: id.to_owned(),
            certificate: format!("{id}\n"),
            expires_unix_ms: 1,
            encrypted_keys: BTreeMap::from([("old".to_owned(), "key".to_owned())]),
        }
    }

    /// Members `a` and `b`, with the CA `one`.
    fn enabled() -> ClusterState {
        let mut state = ClusterState::default();
        for (name, node) in [("a", 1), ("b", 2)] {
            let member = Member {
                node: NodeId(node),
                kind: MemberKind::Database,
                addresses: Addresses::default(),
                tags: Tags::default(),
                incarnation: None,
                joining: None,
            };
            state.members.insert(name.parse().unwrap(), member);
        }
        let (authority, by) = (authority("one"), String::new());
        run(&mut state, TlsCommand::Enable { authority, by }).unwrap();
        state
    }

    /// Reports as a member would that has these secrets.
    fn install(state: &mut ClusterState, name: &str, secrets: &[&str]) -> Applied {
        let member: MemberName = name.parse().unwrap();
        let secrets: Vec<String> = secrets.iter().map(|id| (*id).to_owned()).collect();
        let tls = &state.security.tls;
        let signing = tls.signing.as_ref().unwrap();
        let issuer = signing
            .is_readable_with(&secrets)
            .then(|| signing.id.clone());
        let copies = secrets.iter().map(|id| (id.clone(), "key".to_owned()));
        let copies: BTreeMap<String, String> = copies.collect();
        let command = TlsCommand::Report {
            encrypted_keys: issuer
                .iter()
                .map(|id| (id.clone(), copies.clone()))
                .collect(),
            installed: Installed {
                node: state.members[&member].node,
                revision: tls.revision,
                issuer,
                secrets,
                skips_postgres: false,
            },
            member,
        };
        run(state, command).unwrap()
    }

    /// Checks that `command` is refused until both members have reported.
    fn needs_both(state: &mut ClusterState, command: &TlsCommand) {
        install(state, "a", &["old"]);
        let error = run(state, command.clone()).unwrap_err();
        assert!(error.to_string().contains("installed on b "), "{error}");
        install(state, "b", &["old"]);
        assert_eq!(run(state, command.clone()), Ok(Applied::Changed));
    }

    fn set(mode: TlsMode) -> TlsCommand {
        let by = String::new();
        TlsCommand::SetMode { mode, by }
    }

    #[test]
    fn tls_mode_moves_one_step_after_every_member_has_the_previous_one() {
        let state = &mut enabled();
        needs_both(state, &set(TlsMode::Require));
        assert!(state.security.tls.verifies_replication());
        assert!(run(state, set(TlsMode::Off)).is_err());
        run(state, set(TlsMode::Prefer)).unwrap();
        needs_both(state, &set(TlsMode::Off));
        assert_eq!(state.security.tls.bundle(), "");
        assert!(run(state, set(TlsMode::Require)).is_err());
    }

    #[test]
    fn replaced_member_has_not_installed_the_certificates() {
        let state = &mut enabled();
        install(state, "a", &["old"]);
        install(state, "b", &["old"]);
        state.members.values_mut().next().unwrap().node = NodeId(9);
        assert!(run(state, set(TlsMode::Require)).is_err());
    }

    #[test]
    fn ca_rotation_waits_for_every_member_at_each_stage() {
        let state = &mut enabled();
        let sign = TlsCommand::SignWithNext { by: String::new() };
        let finish = TlsCommand::DropPrevious { by: String::new() };
        let (authority, by) = (authority("two"), String::new());
        let trust = TlsCommand::TrustNext { authority, by };
        assert!(run(state, sign.clone()).is_err());
        run(state, trust.clone()).unwrap();
        assert!(run(state, trust).is_err());
        assert!(run(state, finish.clone()).is_err());
        assert_eq!(state.security.tls.bundle(), "one\ntwo\n");
        needs_both(state, &sign);
        needs_both(state, &finish);
        assert_eq!(state.security.tls.bundle(), "two\n");
    }

    #[test]
    fn ca_key_stays_readable_at_every_stage_of_a_secret_rotation() {
        let state = &mut enabled();
        let copies = |state: &ClusterState| {
            let signing = state.security.tls.signing.clone().unwrap();
            let secrets: Vec<String> = signing.encrypted_keys.into_keys().collect();
            secrets.join(" ")
        };
        install(state, "a", &["old", "new"]);
        install(state, "b", &["old"]);
        assert_eq!(install(state, "a", &["old", "new"]), Applied::Unchanged);
        install(state, "a", &["new"]);
        assert_eq!(copies(state), "new old");
        install(state, "b", &["new"]);
        assert_eq!(copies(state), "new");
        // The last copy survives a secret that was replaced without a rotation.
        install(state, "a", &["other"]);
        install(state, "b", &["other"]);
        assert_eq!(copies(state), "new");
    }
}
