//! The primary's steps in a sync quorum change.

use cluster_core::base::postgres::Primary;
use cluster_core::features::replication::standby_names::{SetterStep, SetterView, next_step};
use cluster_core::features::replication::state::sync_standbys::{FENCE, names_text};
use cluster_core::{ClusterState, Epoch, Lsn, SyncQuorumId};

use crate::cluster::{activate, propose, revoke, rule, serving};
use crate::failover::decisions::{STARTED, primary, sender};

struct Server {
    state: ClusterState,
    primary: Primary,
    given: u64,
    confirmed: Option<u64>,
    reloaded: Option<u64>,
    canary_waited: bool,
}

impl Server {
    /// Sync quorum 1 is in effect, and b and c stream.
    fn new() -> Server {
        let state = serving();
        let mut primary = primary(vec![sender("b", 1, 200), sender("c", 1, 200)]);
        primary.sync_names = names_text(&state.live_quorums[0]);
        Server {
            state,
            primary,
            given: 1,
            confirmed: Some(1),
            reloaded: Some(STARTED),
            canary_waited: false,
        }
    }

    fn propose(&mut self, id: u64, k: u32, names: &[&str]) {
        assert!(propose(&mut self.state, rule(id, 1, k, names)).is_ok());
        self.confirmed = Some(id);
    }

    fn step(&self) -> SetterStep {
        next_step(&SetterView {
            state: &self.state,
            epoch: Epoch(1),
            confirmed_newest: self.confirmed.map(SyncQuorumId),
            primary: &self.primary,
            given: SyncQuorumId(self.given),
            reloaded_unix_ms: self.reloaded,
            canary_waited: self.canary_waited,
        })
    }

    /// Executes the next step, which must be `Set`.
    fn set(&mut self) {
        match self.step() {
            SetterStep::Set { rule, text } => {
                self.given = rule.0;
                self.primary.sync_names = text;
            }
            other => panic!("{other:?}"),
        }
    }

    fn awaits(&self) -> usize {
        match self.step() {
            SetterStep::AwaitWalsenders { names } => names.len(),
            SetterStep::ReportInEffect { .. } => 0,
            other => panic!("{other:?}"),
        }
    }
}

fn is_idle(step: &SetterStep) -> bool {
    matches!(step, SetterStep::Idle { .. } | SetterStep::AwaitRenewal)
}

#[test]
fn setter_waits_until_removed_standby_loses_sync_priority() {
    let mut server = Server::new();
    server.propose(2, 1, &["c"]);
    server.set();
    assert_eq!(server.awaits(), 1);
    server.primary.senders[0].sync_priority = 0;
    assert_eq!(
        server.step(),
        SetterStep::ReportInEffect {
            rule: SyncQuorumId(2)
        }
    );
}

#[test]
fn changing_k_needs_walsenders_started_after_reload() {
    let mut server = Server::new();
    server.propose(2, 2, &["b", "c"]);
    server.set();
    server.reloaded = None;
    assert!(is_idle(&server.step()));
    server.reloaded = Some(STARTED + 5);
    assert_eq!(server.awaits(), 2);
    server.primary.senders[0].started_unix_ms = STARTED + 6;
    assert_eq!(server.awaits(), 1);
    server.primary.senders.remove(1);
    assert_eq!(server.awaits(), 0);
}

#[test]
fn leaving_empty_quorum_needs_fence_and_blocked_canary_commit() {
    let mut server = Server::new();
    server.propose(2, 0, &[]);
    server.set();
    assert_eq!(server.primary.sync_names, "");
    assert!(activate(&mut server.state, 2, 150, &[]).is_ok());
    server.propose(3, 1, &["b"]);
    assert_eq!(server.step(), SetterStep::SetFence);
    server.primary.sync_names = FENCE.to_owned();
    assert_eq!(server.step(), SetterStep::Canary);
    server.canary_waited = true;
    server.set();
    assert_eq!(
        server.primary.sync_names,
        names_text(&rule(3, 1, 1, &["b"]))
    );
}

#[test]
fn stale_unconfirmed_or_revoked_sync_quorum_is_not_set() {
    let mut server = Server::new();
    server.propose(2, 1, &["b"]);
    server.confirmed = Some(1);
    assert!(
        is_idle(&server.step()),
        "the last renewal predates the proposal"
    );
    server.confirmed = None;
    assert!(is_idle(&server.step()));
    server.confirmed = Some(2);
    server.given = 3;
    assert!(
        is_idle(&server.step()),
        "a newer sync quorum was already set"
    );
    server.given = 1;
    std::assert_matches!(server.step(), SetterStep::Set { .. });
    revoke(&mut server.state);
    assert!(is_idle(&server.step()));
}

#[test]
fn external_override_of_sync_quorum_is_detected() {
    let mut server = Server::new();
    server.primary.sync_names.clear();
    assert_eq!(server.step(), SetterStep::Overridden);
    server.primary.sync_names = "*".to_owned();
    assert_eq!(server.step(), SetterStep::Overridden);
    // The value that blocks all commits is set by the daemon itself, between two sync quorums.
    server.primary.sync_names = FENCE.to_owned();
    assert!(is_idle(&server.step()));
}

#[test]
fn flush_ahead_of_primary_is_a_fault_only_for_sync_standby() {
    let mut server = Server::new();
    server.primary.senders[0].flushed = Lsn(201);
    std::assert_matches!(server.step(), SetterStep::Poisoned { .. });
    server.primary.senders[0].sync_priority = 0;
    assert!(!matches!(server.step(), SetterStep::Poisoned { .. }));
}

#[test]
fn duplicate_or_foreign_standby_name_blocks_verification() {
    let mut server = Server::new();
    assert_eq!(
        server.step(),
        SetterStep::ReportInEffect {
            rule: SyncQuorumId(1)
        }
    );
    server.primary.senders.push(sender("b", 1, 150));
    std::assert_matches!(server.step(), SetterStep::Foreign { .. });
    server.primary.senders[2].application_name = "walreceiver".to_owned();
    server.primary.senders[2].pid = 77;
    let found = SetterStep::Foreign {
        names: vec!["walreceiver".to_owned()],
        pids: vec![77],
    };
    assert_eq!(server.step(), found);
    server.primary.senders[2].sync_priority = 0;
    assert_eq!(
        server.step(),
        SetterStep::ReportInEffect {
            rule: SyncQuorumId(1)
        }
    );
}

#[test]
fn member_between_two_timelines_is_not_foreign() {
    let mut server = Server::new();
    let verified = server.step();
    server.primary.senders[0].slot = Some(String::new());
    server.primary.senders[0].state = "startup".to_owned();
    assert_eq!(server.step(), verified);
    server.primary.senders[0].state = "catchup".to_owned();
    std::assert_matches!(server.step(), SetterStep::Foreign { .. });
}

#[test]
fn member_name_without_its_slot_is_treated_as_foreign() {
    let mut server = Server::new();
    let mut rogue = sender("b", 1, 200);
    rogue.slot = Some(String::new());
    rogue.pid = 66;
    // The impostor is detected whether or not the real member is also connected.
    server.primary.senders.push(rogue.clone());
    let found = SetterStep::Foreign {
        names: vec![rogue.application_name.clone()],
        pids: vec![66],
    };
    assert_eq!(server.step(), found);
    server.primary.senders.retain(|connection| {
        connection.pid == 66 || connection.application_name != rogue.application_name
    });
    assert_eq!(server.step(), found);
}
