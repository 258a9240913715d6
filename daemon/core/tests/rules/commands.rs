//! Validation of the commands that grant epochs and change sync quorums.

use std::collections::BTreeMap;

use cluster_core::base::durability::Mode;
use cluster_core::features::failover::state::FastForward;
use cluster_core::features::planned_work::state::request::Step;
use cluster_core::features::settings::values::Durability;
use cluster_core::{
    Applied, Command, Epoch, Incarnation, Lsn, Rejected, RequestId, RequestKind, SyncQuorumId,
    TimelineId,
};

use crate::cluster::{
    activate, commit, commit_grant, describe, formed, grant, must_apply, name, propose, revoke,
    rule, seal, serving, withdraw,
};

#[test]
fn grant_needs_every_live_sync_quorum_blocked() {
    let mut state = serving();
    revoke(&mut state);
    let one = grant(&state, "b", rule(2, 2, 1, &[]), vec![seal("b", 2, 200)]);
    let missing = vec![name("a"), name("c")];
    assert_eq!(
        commit_grant(&mut state, one),
        Err(Rejected::NotBlocked { missing })
    );
    let both = vec![seal("b", 2, 200), seal("c", 2, 150)];
    let both = grant(&state, "b", rule(2, 2, 1, &["c"]), both);
    assert_eq!(commit_grant(&mut state, both), Ok(Applied::Changed));
}

#[test]
fn old_primary_blocks_its_sync_quorums_only_in_same_incarnation() {
    let mut state = serving();
    revoke(&mut state);
    let own = grant(&state, "a", rule(2, 2, 1, &[]), vec![seal("a", 2, 200)]);
    assert_eq!(commit_grant(&mut state.clone(), own), Ok(Applied::Changed));
    describe(&mut state, "a", 2);
    let mut copy = seal("a", 2, 200);
    copy.incarnation = Incarnation(2);
    let mut again = grant(&state, "a", rule(2, 2, 1, &[]), vec![copy]);
    again.incarnation = Incarnation(2);
    assert!(matches!(
        commit_grant(&mut state, again),
        Err(Rejected::NotBlocked { .. })
    ));
}

#[test]
fn joint_quorum_of_pending_change_must_be_blocked_too() {
    let mut state = formed(Mode::Sync);
    let sealed = ["a", "b", "c"].map(|member| seal(member, 1, 100)).to_vec();
    let first = grant(&state, "a", rule(1, 1, 1, &["b"]), sealed);
    assert_eq!(commit_grant(&mut state, first), Ok(Applied::Changed));
    let fork = Command::Promoted {
        epoch: Epoch(1),
        member: name("a"),
        fork: Lsn(100),
    };
    must_apply(&mut state, fork);
    assert_eq!(activate(&mut state, 1, 110, &["b"]), Ok(Applied::Changed));
    let two = rule(2, 1, 2, &["b", "c"]);
    assert_eq!(propose(&mut state, two), Ok(Applied::Changed));
    revoke(&mut state);
    // b alone blocks quorums 1 and 2, but not their mixture, under which c alone may have
    // acknowledged.
    let alone = grant(&state, "b", rule(3, 2, 1, &[]), vec![seal("b", 2, 200)]);
    let missing = vec![name("a"), name("c")];
    assert_eq!(
        commit_grant(&mut state, alone),
        Err(Rejected::NotBlocked { missing })
    );
}

#[test]
fn grant_rejects_lagging_candidate_and_stale_seals() {
    let mut state = serving();
    revoke(&mut state);
    let sealed = vec![seal("b", 2, 200), seal("c", 2, 150)];
    let behind = grant(&state, "c", rule(2, 2, 1, &[]), sealed.clone());
    let rejected = Err(Rejected::BehindBest {
        member: name("c"),
        best: name("b"),
    });
    assert_eq!(commit_grant(&mut state, behind), rejected);
    let mut old = grant(&state, "b", rule(2, 2, 1, &["c"]), sealed.clone());
    old.sealed[1].target = Epoch(1);
    let rejected =
        |result| matches!(result, Err(Rejected::BadSeal { member, .. }) if member == name("c"));
    assert!(rejected(commit_grant(&mut state, old)));
    let mut other_incarnation = grant(&state, "b", rule(2, 2, 1, &["c"]), sealed.clone());
    other_incarnation.sealed[1].incarnation = Incarnation(9);
    assert!(rejected(commit_grant(&mut state, other_incarnation)));
    let mut elsewhere = grant(&state, "b", rule(2, 2, 1, &["c"]), sealed);
    elsewhere.start = Lsn(201);
    assert!(matches!(
        commit_grant(&mut state, elsewhere),
        Err(Rejected::BadSeal { member, .. }) if member == name("b")
    ));
}

#[test]
fn first_sync_quorum_rejects_diverged_members_and_silent_degrade() {
    let mut state = serving();
    revoke(&mut state);
    let sealed = vec![seal("a", 2, 300), seal("b", 2, 200), seal("c", 2, 150)];
    let degrades = grant(&state, "a", rule(2, 2, 0, &[]), sealed.clone());
    assert!(matches!(
        commit_grant(&mut state, degrades),
        Err(Rejected::BadRule(_))
    ));
    // A forced failover promotes b although a is ahead, so a is not in b's history.
    let id = RequestId("r".to_owned());
    let kind = RequestKind::Failover { to: name("b") };
    let by = "somebody".to_owned();
    let ask = Command::Ask {
        id: id.clone(),
        kind,
        by,
    };
    must_apply(&mut state, ask);
    let step = Step::Moving { to: name("b") };
    must_apply(&mut state, Command::Step { id, step });
    let forced = grant(&state, "b", rule(2, 2, 1, &["a"]), sealed.clone());
    assert!(matches!(
        commit_grant(&mut state, forced),
        Err(Rejected::BadRule(_))
    ));
    let mut forced = grant(&state, "b", rule(2, 2, 1, &["c"]), sealed);
    // Data loss is accepted only if the grant records it.
    assert!(matches!(
        commit_grant(&mut state, forced.clone()),
        Err(Rejected::BehindBest { .. })
    ));
    forced.loss = Some("all WAL after 0/96".to_owned());
    assert_eq!(commit_grant(&mut state, forced), Ok(Applied::Changed));
}

#[test]
fn sync_quorum_is_activated_by_k_of_its_members() {
    let mut state = serving();
    assert_eq!(
        propose(&mut state, rule(2, 1, 2, &["b", "c"])),
        Ok(Applied::Changed)
    );
    let few = Err(Rejected::NotConfirmed {
        rule: SyncQuorumId(2),
        needed: 2,
        have: 1,
    });
    assert_eq!(activate(&mut state, 2, 200, &["b"]), few);
    assert_eq!(state.live_quorums.len(), 2);
    assert_eq!(
        activate(&mut state, 2, 200, &["b", "c"]),
        Ok(Applied::Changed)
    );
    assert_eq!(state.live_quorums, vec![rule(2, 1, 2, &["b", "c"])]);
    assert_eq!(
        activate(&mut state, 2, 200, &["b", "c"]),
        Ok(Applied::Unchanged)
    );
}

#[test]
fn proposal_keeps_live_quorums_and_invalid_ones_are_rejected() {
    let mut state = serving();
    for bad in [
        rule(9, 1, 1, &["b"]),
        rule(2, 2, 1, &["b"]),
        rule(2, 1, 1, &["a", "b"]),
        rule(2, 1, 3, &["b", "c"]),
        rule(2, 1, 1, &[]),
        rule(2, 1, 0, &["b"]),
    ] {
        assert!(propose(&mut state, bad.clone()).is_err(), "{bad}");
    }
    for id in 2..=9 {
        let next = rule(id, 1, 1, if id % 2 == 0 { &["b"] } else { &["c"] });
        assert_eq!(propose(&mut state, next), Ok(Applied::Changed));
    }
    assert_eq!(state.live_quorums.len(), 9);
    let one_more = propose(&mut state, rule(10, 1, 0, &[]));
    assert_eq!(one_more, Err(Rejected::TooManyProposals(8)));
    revoke(&mut state);
    let late = propose(&mut state, rule(10, 1, 0, &[]));
    std::assert_matches!(late, Err(Rejected::WrongPhase { .. }));
    let late = activate(&mut state, 2, 200, &["b"]);
    std::assert_matches!(late, Err(Rejected::WrongPhase { .. }));
}

#[test]
fn only_an_open_proposal_is_withdrawn() {
    let mut state = serving();
    assert_eq!(
        propose(&mut state, rule(2, 1, 0, &[])),
        Ok(Applied::Changed)
    );
    assert_eq!(
        withdraw(&mut state, 1),
        Err(Rejected::NotAProposal(SyncQuorumId(1)))
    );
    assert_eq!(
        withdraw(&mut state, 7),
        Err(Rejected::NotAProposal(SyncQuorumId(7)))
    );
    assert_eq!(withdraw(&mut state, 2), Ok(Applied::Changed));
    assert_eq!(withdraw(&mut state, 2), Ok(Applied::Unchanged));
    assert_eq!(state.live_quorums, vec![rule(1, 1, 1, &["b", "c"])]);
    assert_eq!(
        propose(&mut state, rule(3, 1, 0, &[])),
        Ok(Applied::Changed)
    );
    revoke(&mut state);
    assert!(matches!(
        withdraw(&mut state, 3),
        Err(Rejected::WrongPhase { .. })
    ));
}

#[test]
fn strict_mode_rejects_sync_quorum_below_minimum() {
    let mut state = serving();
    let strict = Durability {
        mode: Mode::Strict,
        k: 1,
        k_min: 1,
        zones: BTreeMap::new(),
    };
    must_apply(&mut state, Command::SetDurability(Box::new(strict)));
    let nobody = propose(&mut state, rule(2, 1, 0, &[]));
    assert_eq!(nobody, Err(Rejected::BelowMinimum { k: 0, k_min: 1 }));
}

#[test]
fn durability_settings_are_checked_as_a_whole() {
    let mut state = serving();
    let good = Durability {
        mode: Mode::Strict,
        k: 2,
        k_min: 1,
        zones: BTreeMap::from([(name("a"), "left".to_owned())]),
    };
    let bad = [
        Durability {
            k: 0,
            ..good.clone()
        },
        Durability {
            k: 9,
            ..good.clone()
        },
        Durability {
            k_min: 0,
            ..good.clone()
        },
        Durability {
            k: 3,
            k_min: 3,
            ..good.clone()
        },
        Durability {
            k: 1,
            k_min: 2,
            ..good.clone()
        },
        Durability {
            zones: BTreeMap::from([(name("z"), "left".to_owned())]),
            ..good.clone()
        },
        Durability {
            zones: BTreeMap::from([(name("a"), " ".to_owned())]),
            ..good.clone()
        },
    ];
    for wanted in bad {
        let result = commit(&mut state, Command::SetDurability(Box::new(wanted.clone())));
        std::assert_matches!(result, Err(Rejected::BadSettings(_)));
    }
    must_apply(&mut state, Command::SetDurability(Box::new(good.clone())));
    assert_eq!(state.settings.durability(), good);
    assert_eq!(
        state.live_quorums.len(),
        1,
        "only the leader's decisions change the sync quorum"
    );
}

#[test]
fn fast_forward_is_allowed_only_between_epochs() {
    let mut state = serving();
    let wanted = FastForward {
        target: Epoch(2),
        member: name("c"),
        incarnation: Incarnation(1),
        from: name("b"),
        timeline: TimelineId(2),
        until: Lsn(200),
    };
    let ask = |fetch: FastForward| Command::FastForward(Box::new(fetch));
    let early = commit(&mut state, ask(wanted.clone()));
    std::assert_matches!(early, Err(Rejected::InvalidState(_)));
    revoke(&mut state);
    let stale = FastForward {
        target: Epoch(1),
        ..wanted.clone()
    };
    let stale = commit(&mut state, ask(stale));
    std::assert_matches!(stale, Err(Rejected::WrongEpoch { .. }));
    must_apply(&mut state, ask(wanted));
    let sealed = vec![seal("b", 2, 200), seal("c", 2, 200)];
    let next = grant(&state, "c", rule(2, 2, 1, &["b"]), sealed);
    assert_eq!(commit_grant(&mut state, next), Ok(Applied::Changed));
    assert_eq!(state.fast_forward, None);
}
