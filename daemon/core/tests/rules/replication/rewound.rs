//! A rewound data directory that is not yet consistent.

use cluster_core::base::postgres::Follows;
use cluster_core::cluster::view::ProcessSet;
use cluster_core::{Action, Epoch, PostgresStatus};

use crate::cluster::{name, serving};
use crate::failover::decisions::standby;
use crate::failover::held_replay::action_after_promise;

/// A rewound server must replay up to its source's end of WAL. If that WAL is lost with the source,
/// the server would never finish starting.
#[test]
fn a_rewound_server_whose_source_is_no_longer_the_primary_is_stopped_to_be_cloned() {
    let state = serving();
    let set = ProcessSet {
        guard_responds: true,
        ..ProcessSet::default()
    };
    let starting = |rewound_for| PostgresStatus::Starting {
        for_ms: 500,
        rewound_for,
    };
    let act = |postgres| action_after_promise(Epoch(1), &state, &postgres, &set, None);
    assert_eq!(act(starting(Some(Epoch::NONE))), Action::StopDiverged);
    assert_eq!(act(starting(Some(Epoch(1)))), Action::Idle);
    assert_eq!(act(starting(None)), Action::Idle);
}

/// The parameter may have been raised on a new primary, or on one that restarted before its
/// standbys.
#[test]
fn standby_paused_for_a_parameter_restarts_automatically() {
    let state = serving();
    let set = ProcessSet {
        guard_responds: true,
        ..ProcessSet::default()
    };
    let following = |has_low_parameter| {
        let PostgresStatus::Standby(mut standby) = standby(200) else {
            panic!("expected a standby")
        };
        standby.follows = Some(Follows {
            member: name("a"),
            epoch: Epoch(1),
        });
        standby.replay_paused = has_low_parameter;
        standby.has_low_parameter = has_low_parameter;
        let postgres = PostgresStatus::Standby(standby);
        action_after_promise(Epoch(1), &state, &postgres, &set, None)
    };
    assert_eq!(following(false), Action::Idle);
    assert_eq!(following(true), Action::RestartStandby { request: None });
}
