//! Builds the three-member cluster that the rule tests start from.

use std::collections::BTreeMap;

use cluster_core::base::durability::Mode;
use cluster_core::cluster::command::{COMMAND_VERSION, InitialMember};
use cluster_core::cluster::invariants;
use cluster_core::cluster::state::Identity;
use cluster_core::features::failover::commands::Grant;
use cluster_core::{
    Addresses, Applied, Cause, ClusterId, ClusterState, Command, Epoch, Generation, Incarnation,
    Lsn, MemberKind, MemberName, NodeId, Rejected, SealReport, Settings, StampedCommand,
    SyncQuorum, SyncQuorumId, Tags, TimelineId,
};

use crate::typed_events::apply;

pub fn name(text: &str) -> MemberName {
    text.parse().expect("valid name")
}

pub fn set(names: &[&str]) -> BTreeMap<MemberName, Incarnation> {
    names
        .iter()
        .map(|member| (name(member), Incarnation(1)))
        .collect()
}

pub fn commit(state: &mut ClusterState, command: Command) -> Result<Applied, Rejected> {
    let before = state.clone();
    let stamp = StampedCommand {
        version: COMMAND_VERSION,
        at_unix_ms: 0,
        command,
    };
    let result = apply(state, 1, &stamp);
    if result.is_err() {
        assert_eq!(
            *state, before,
            "a rejected command must not change the state"
        );
    }
    assert_eq!(invariants::check(state), Vec::<String>::new());
    result
}

pub fn must_apply(state: &mut ClusterState, command: Command) {
    assert_eq!(commit(state, command), Ok(Applied::Changed));
}

pub fn seal(member: &str, epoch: u64, end: u64) -> SealReport {
    SealReport {
        member: name(member),
        incarnation: Incarnation(1),
        target: Epoch(epoch),
        timeline: TimelineId(u32::try_from(epoch).expect("small")),
        end: Lsn(end),
        is_running: true,
    }
}

pub fn rule(id: u64, epoch: u64, k: u32, names: &[&str]) -> SyncQuorum {
    SyncQuorum {
        id: SyncQuorumId(id),
        epoch: Epoch(epoch),
        k,
        set: set(names),
    }
}

pub fn grant(
    state: &ClusterState,
    member: &str,
    first_quorum: SyncQuorum,
    sealed: Vec<SealReport>,
) -> Grant {
    let own = sealed.iter().find(|report| report.member == name(member));
    let own = own.cloned().unwrap_or_else(|| seal(member, 1, 0));
    Grant {
        epoch: state.epoch().next(),
        member: name(member),
        incarnation: Incarnation(1),
        timeline: state.ledger.highest().next(),
        parent: own.timeline,
        start: own.end,
        first_quorum,
        sealed,
        live: state.live_quorums.iter().map(|rule| rule.id).collect(),
        reason: Cause::FirstPrimary,
        loss: None,
        loss_period_ms: None,
        last_write_unix_ms: None,
        continues: false,
    }
}

pub fn commit_grant(state: &mut ClusterState, grant: Grant) -> Result<Applied, Rejected> {
    commit(state, Command::Grant(Box::new(grant)))
}

pub fn propose(state: &mut ClusterState, rule: SyncQuorum) -> Result<Applied, Rejected> {
    commit(state, Command::Propose { rule })
}

pub fn activate(
    state: &mut ClusterState,
    rule: u64,
    at: u64,
    by: &[&str],
) -> Result<Applied, Rejected> {
    let epoch = state.epoch();
    commit(
        state,
        Command::Activate {
            epoch,
            rule: SyncQuorumId(rule),
            at: Lsn(at),
            by: set(by),
        },
    )
}

pub fn withdraw(state: &mut ClusterState, rule: u64) -> Result<Applied, Rejected> {
    let epoch = state.epoch();
    let rule = SyncQuorumId(rule);
    commit(state, Command::Withdraw { epoch, rule })
}

pub fn revoke(state: &mut ClusterState) {
    let epoch = state.epoch();
    let reason = Cause::PrimarySilent;
    must_apply(state, Command::Revoke { epoch, reason });
}

/// Returns a cluster of a, b and c, bootstrapped on a, with no epoch granted yet.
pub fn formed(mode: Mode) -> ClusterState {
    let mut state = ClusterState::default();
    let founder = |(node, founder_name): (usize, &str)| InitialMember {
        name: name(founder_name),
        node: NodeId(node as u64),
        kind: MemberKind::Database,
        peer: String::new(),
    };
    let settings = Settings {
        mode,
        ..Settings::default()
    };
    must_apply(
        &mut state,
        Command::Form {
            requires_tls: false,
            identity: Identity {
                id: ClusterId("x".to_owned()),
                name: "x".parse().expect("valid name"),
                generation: Generation(1),
            },
            members: ["a", "b", "c"]
                .into_iter()
                .enumerate()
                .map(founder)
                .collect(),
            settings: Box::new(settings),
        },
    );
    for member in ["a", "b", "c"] {
        describe(&mut state, member, 1);
    }
    let member = name("a");
    must_apply(&mut state, Command::Initialize { member });
    must_apply(
        &mut state,
        Command::Initialized {
            member: name("a"),
            system_identifier: 1,
            timeline: TimelineId(1),
        },
    );
    state
}

pub fn describe(state: &mut ClusterState, member: &str, incarnation: u32) {
    let member = name(member);
    let command = Command::Describe {
        member,
        addresses: Addresses::default(),
        tags: Tags::default(),
        incarnation: Some(Incarnation(incarnation)),
    };
    must_apply(state, command);
}

/// Returns a cluster in which a is the primary of epoch 1, starting at 0/64, with sync quorum 1:
/// any one of b and c.
pub fn serving() -> ClusterState {
    let mut state = formed(Mode::Sync);
    let sealed = ["a", "b", "c"].map(|member| seal(member, 1, 100)).to_vec();
    let first = grant(&state, "a", rule(1, 1, 1, &["b", "c"]), sealed);
    assert_eq!(commit_grant(&mut state, first), Ok(Applied::Changed));
    must_apply(
        &mut state,
        Command::Promoted {
            epoch: Epoch(1),
            member: name("a"),
            fork: Lsn(100),
        },
    );
    assert_eq!(activate(&mut state, 1, 110, &["b"]), Ok(Applied::Changed));
    state
}
