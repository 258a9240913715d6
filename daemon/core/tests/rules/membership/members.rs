//! Adding and removing members.

use cluster_core::cluster::command::COMMAND_VERSION;
use cluster_core::cluster::invariants;
use cluster_core::features::membership::leader::change;
use cluster_core::{
    Applied, ClusterState, ClusterView, Command, MemberKind, NodeId, Rejected, StampedCommand,
    Verdict, VoterChange,
};

use crate::cluster::{name, rule};
use crate::failover::decisions::Fixture;
use crate::typed_events::apply;

/// Commits at a given log index, from which node IDs are derived.
fn commit(state: &mut ClusterState, index: u64, command: Command) -> Result<Applied, Rejected> {
    let stamp = StampedCommand {
        version: COMMAND_VERSION,
        at_unix_ms: 0,
        command,
    };
    let before = state.clone();
    let result = apply(state, index, &stamp);
    if result.is_err() {
        assert_eq!(
            *state, before,
            "a rejected command must not change the state"
        );
    }
    assert_eq!(invariants::check(state), Vec::<String>::new());
    result
}

fn add(member: &str) -> Command {
    Command::AddMember {
        member: name(member),
        kind: MemberKind::Database,
        peer: format!("{member}.example:8009"),
        by: "root@db1".to_owned(),
    }
}

fn remove(member: &str, force: bool) -> Command {
    Command::RemoveMember {
        member: name(member),
        force,
        by: "root@db1".to_owned(),
    }
}

/// Returns the leader's membership change and its reason code.
fn nodes(
    fixture: &Fixture,
    voters: &[u64],
    learners: &[(u64, bool)],
) -> (Option<VoterChange>, String) {
    let voters: Vec<NodeId> = voters.iter().copied().map(NodeId).collect();
    let learners: Vec<(NodeId, bool)> = learners
        .iter()
        .map(|(id, caught_up)| (NodeId(*id), *caught_up))
        .collect();
    fixture.with_view(&voters, |view| {
        let view = ClusterView {
            learners: &learners,
            ..view.clone()
        };
        match change(&view) {
            Verdict::Voters(change, reason) => (Some(change), reason.code().to_owned()),
            Verdict::Propose(_, reason) | Verdict::Wait(reason) => (None, reason.code().to_owned()),
            Verdict::Pass | Verdict::Elect(..) => (None, String::new()),
        }
    })
}

#[test]
fn new_host_catches_up_then_becomes_a_voter() {
    let mut fixture = Fixture::new();
    assert_eq!(
        commit(&mut fixture.state, 70, add("d")),
        Ok(Applied::Changed)
    );
    assert_eq!(
        commit(&mut fixture.state, 71, add("d")),
        Ok(Applied::Unchanged),
        "repeated request"
    );
    let joining = |change| (Some(change), "joining".to_owned());
    let peer = "d.example:8009".to_owned();
    let node = NodeId(70);
    let learner = VoterChange::AddLearner { node, peer };
    assert_eq!(nodes(&fixture, &[0, 1, 2], &[]), joining(learner));
    let waits = (None, "joining".to_owned());
    assert_eq!(nodes(&fixture, &[0, 1, 2], &[(70, false)]), waits);
    let votes = joining(VoterChange::Add(node));
    assert_eq!(nodes(&fixture, &[0, 1, 2], &[(70, true)]), votes);
    assert_eq!(
        nodes(&fixture, &[0, 1, 2, 70], &[]),
        waits,
        "the join is recorded next"
    );
    let joined = Command::Replaced { member: name("d") };
    assert_eq!(commit(&mut fixture.state, 72, joined), Ok(Applied::Changed));
    assert_eq!(nodes(&fixture, &[0, 1, 2, 70], &[]), (None, String::new()));
    let events: Vec<String> = fixture
        .state
        .history
        .iter()
        .map(|entry| entry.what.to_string())
        .collect();
    assert!(
        events.ends_with(&["member-added", "member-joined"].map(String::from)),
        "{events:?}"
    );
}

#[test]
fn member_names_and_addresses_are_unique() {
    let mut fixture = Fixture::new();
    let error = commit(&mut fixture.state, 70, add("b")).expect_err("b already exists");
    assert!(error.to_string().contains("members replace b"), "{error}");
    commit(&mut fixture.state, 70, add("d")).expect("d is new");
    let Command::AddMember { kind, peer, by, .. } = add("d") else {
        unreachable!("`add` returns `AddMember`");
    };
    let member = name("e");
    let same = Command::AddMember {
        member,
        kind,
        peer,
        by,
    };
    let error = commit(&mut fixture.state, 71, same).expect_err("the address is in use");
    assert_eq!(
        error.to_string(),
        "member d already uses the address d.example:8009"
    );
}

#[test]
fn unneeded_member_is_removed_with_its_raft_node() {
    let mut fixture = Fixture::new();
    commit(&mut fixture.state, 70, add("d")).expect("d is new");
    fixture
        .state
        .settings
        .zones
        .insert(name("d"), "east".to_owned());
    commit(&mut fixture.state, 71, remove("d", false)).expect("d is not needed");
    assert!(!fixture.state.members.contains_key(&name("d")));
    assert!(
        fixture.state.settings.zones.is_empty(),
        "the member's settings are removed too"
    );
    let retiring = |node| {
        (
            Some(VoterChange::Remove(NodeId(node))),
            "retiring".to_owned(),
        )
    };
    assert_eq!(nodes(&fixture, &[0, 1, 2, 70], &[]), retiring(70));
    assert_eq!(nodes(&fixture, &[0, 1, 2], &[(70, false)]), retiring(70));
    assert_eq!(nodes(&fixture, &[0, 1, 2], &[]), (None, String::new()));
    assert_eq!(
        commit(&mut fixture.state, 72, remove("d", false)),
        Err(Rejected::UnknownMember(name("d")))
    );
}

#[test]
fn member_that_may_hold_acknowledged_commits_is_not_removed() {
    let mut fixture = Fixture::new();
    let mut rejection = |member: &str, force: bool| {
        let error = commit(&mut fixture.state, 70, remove(member, force));
        error.expect_err("the member is needed").to_string()
    };
    let error = rejection("a", true);
    assert!(
        error.contains("a is the primary: switch over first"),
        "{error}"
    );
    let error = rejection("b", true);
    assert!(error.contains("b is in the synchronous quorum"), "{error}");
    fixture.state.live_quorums = vec![rule(1, 1, 1, &["b"])];
    let error = commit(&mut fixture.state, 70, remove("c", false))
        .expect_err("only two members would remain");
    assert!(
        error.to_string().contains("use --force to proceed anyway"),
        "{error}"
    );
    let mut alone = Fixture::new();
    alone.state.live_quorums = vec![rule(1, 1, 1, &["b"])];
    commit(&mut alone.state, 70, remove("c", true)).expect("forced removal");
    crate::cluster::revoke(&mut fixture.state);
    let error = commit(&mut fixture.state, 71, remove("c", true)).expect_err("there is no primary");
    assert!(error.to_string().contains("there is no primary"), "{error}");
}
