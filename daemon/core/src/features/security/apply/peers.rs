//! Applies the commands that change how members and sites authenticate each other.

use std::collections::BTreeSet;

use crate::base::{Member, NodeId, Rejected};
use crate::cluster::context::{Applied, EntryContext, changed};
use crate::cluster::state::ClusterState;
use crate::features::security::commands::peers::PeersCommand;
use crate::legacy::stored_text;

fn require_checked(state: &ClusterState, nodes: &BTreeSet<NodeId>) -> Result<(), Rejected> {
    let is_checked = |member: &Member| member.joining.is_none() && nodes.contains(&member.node);
    if !state.members.values().all(is_checked) {
        return Err(Rejected::Refused(
            "the version of a new member is not known yet".to_owned(),
        ));
    }
    Ok(())
}

pub(super) fn apply(
    state: &mut ClusterState,
    _at: EntryContext,
    command: &PeersCommand,
) -> Result<Applied, Rejected> {
    match command {
        PeersCommand::RequireReplayProtection { nodes } => {
            require_checked(state, nodes)?;
            let is_required = &mut state.security.peers.requires_replay_protection;
            Ok(changed(!std::mem::replace(is_required, true)))
        }
        PeersCommand::RecordFeatureVersion { version, nodes } => {
            require_checked(state, nodes)?;
            let before = state.security.peers.feature_version;
            state.security.peers.feature_version = before.max(Some(*version));
            let is_new = before < Some(*version);
            if is_new && state.has_typed_events() {
                stored_text::migrate(state);
            }
            Ok(changed(is_new))
        }
        PeersCommand::ReplaceSiteKey { old, new } => match &mut state.site.pairing {
            Some(pairing) if pairing.other_key == *old => {
                pairing.other_key.clone_from(new);
                Ok(changed(old != new))
            }
            Some(_) | None => Err(Rejected::Refused(
                "stale command: the pairing has changed".to_owned(),
            )),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::{Addresses, MemberKind, MemberName, Tags};
    use crate::features::sites::state::{Pairing, Side};

    const AT: EntryContext = EntryContext {
        index: 9,
        unix_ms: 0,
    };

    fn name(text: &str) -> MemberName {
        text.parse().expect("a valid name")
    }

    fn with_member(node: u64, joining: Option<u64>) -> ClusterState {
        let member = Member {
            node: NodeId(node),
            kind: MemberKind::Database,
            addresses: Addresses::default(),
            tags: Tags::default(),
            incarnation: None,
            joining: joining.map(NodeId),
        };
        let mut state = ClusterState::default();
        state.members.insert(name("a"), member);
        state
    }

    fn require(state: &mut ClusterState) -> Result<Applied, Rejected> {
        let nodes = [NodeId(5)].into();
        apply(state, AT, &PeersCommand::RequireReplayProtection { nodes })
    }

    #[test]
    fn replay_protection_waits_for_a_member_of_unknown_version() {
        for mut state in [with_member(8, None), with_member(5, Some(8))] {
            assert!(require(&mut state).is_err());
            assert!(state.security.is_empty());
        }
        let mut state = with_member(5, None);
        assert_eq!(require(&mut state), Ok(Applied::Changed));
        assert_eq!(require(&mut state), Ok(Applied::Unchanged));
        assert!(state.history.is_empty());
    }

    #[test]
    fn a_recorded_feature_version_needs_no_reports() {
        use crate::cluster::feature_version::{FEATURE_VERSION, check};
        let (version, nodes) = (FEATURE_VERSION, [NodeId(5)].into());
        let record = PeersCommand::RecordFeatureVersion { version, nodes };
        assert!(apply(&mut with_member(8, None), AT, &record).is_err());
        let mut state = with_member(5, None);
        assert!(check(version, &state, &[].into()).is_err());
        assert_eq!(apply(&mut state, AT, &record), Ok(Applied::Changed));
        assert_eq!(check(version, &state, &[].into()), Ok(()));
    }

    #[test]
    fn site_key_is_replaced_only_while_the_signing_key_is_stored() {
        let replace = |state: &mut ClusterState, old: &str, new: &str| {
            let (old, new) = (old.to_owned(), new.to_owned());
            apply(state, AT, &PeersCommand::ReplaceSiteKey { old, new })
        };
        let paired = |key: &str| {
            let mut state = with_member(5, None);
            state.site.pairing = Some(Pairing {
                id: "the-pair".to_owned(),
                side: Side::First,
                slot: "paired_site".to_owned(),
                other_name: "other".parse().expect("a valid name"),
                other_key: key.to_owned(),
                other_peers: vec!["db1.example:8009".to_owned()],
                other_postgres: "db1.example:5432".parse().expect("a valid address"),
                other_networks: Vec::new(),
                other_cas: Vec::new(),
                tracking: None,
            });
            state
        };
        let mut unpaired = with_member(5, None);
        assert!(replace(&mut unpaired, "aa", "bb").is_err());
        assert_eq!(unpaired, with_member(5, None));

        let mut state = paired("aa");
        assert_eq!(replace(&mut state, "aa", "aa"), Ok(Applied::Unchanged));
        assert_eq!(replace(&mut state, "aa", "bb"), Ok(Applied::Changed));
        assert_eq!(state, paired("bb"), "only the key changes");
        assert!(replace(&mut state, "aa", "cc").is_err());
        assert_eq!(state, paired("bb"));
    }

    #[test]
    fn only_a_member_known_to_be_removed_or_replaced_loses_access() {
        let mut state = with_member(5, None);
        state.security.peers.record_removal(&name("b"));
        assert!(state.security.is_empty(), "older members would diverge");
        require(&mut state).expect("applied");
        state.security.peers.record_removal(&name("a"));
        state.security.peers.record_removal(&name("b"));

        assert!(state.has_removed(&name("b"), None));
        assert!(!state.has_removed(&name("c"), Some(NodeId(2))));
        assert!(state.has_removed(&name("a"), Some(NodeId(1))));
        for node in [None, Some(NodeId(5)), Some(NodeId(8))] {
            assert!(!state.has_removed(&name("a"), node));
        }
    }
}
