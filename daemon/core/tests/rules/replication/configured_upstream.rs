//! A member whose PostgreSQL is configured for an upstream that no longer applies.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_core::base::postgres::Follows;
use cluster_core::base::remote_primary::REMOTE;
use cluster_core::cluster::view::ConfiguredUpstream;
use cluster_core::{
    Action, ClusterState, Epoch, Health, MemberView, Phase, PostgresStatus, ReceivedReport,
    WalFrom, decide_member,
};

use super::clone::with_view;
use crate::cluster::{name, serving};
use crate::failover::decisions::{report, standby};

const SOURCE: &str = "db1,db2:5432 slot=pair";
const OUTDATED: [&str; 4] = [
    "db1:5432 slot=pair",
    "db1,db2:5433 slot=pair",
    "db1,db2:5432 slot=other",
    "db1,db2:5432",
];
const EPOCH: Epoch = Epoch(1);

fn remote(address: &str) -> ConfiguredUpstream {
    ConfiguredUpstream::Remote(address.parse().expect("valid address"))
}

fn member(text: &str) -> ConfiguredUpstream {
    ConfiguredUpstream::Member(name(text), None)
}

fn passive(leader: &str) -> ClusterState {
    let mut state = serving();
    state.settings.standby_cluster = Some(SOURCE.parse().expect("valid address"));
    state.standby_leader = Some(name(leader));
    state.latest_epoch.as_mut().expect("an epoch").phase = Phase::Released;
    state
}

/// The action of member b.
fn action(state: &ClusterState, postgres: &PostgresStatus, used: &ConfiguredUpstream) -> Action {
    let (reports, health) = (BTreeMap::new(), Health::default());
    with_view(state, postgres, None, false, &reports, &health, |view| {
        let view = MemberView {
            configured_upstream: Some(used),
            ..view.clone()
        };
        decide_member(&view).action
    })
}

fn following_remote(archive_silent_for_ms: Option<u64>) -> PostgresStatus {
    let PostgresStatus::Standby(mut own) = standby(200) else {
        panic!("expected a standby")
    };
    let (member, epoch) = (name(REMOTE), EPOCH);
    own.follows = Some(Follows { member, epoch });
    own.archive_silent_for_ms = archive_silent_for_ms;
    PostgresStatus::Standby(own)
}

#[test]
fn standby_leader_follows_a_change_of_hosts_port_or_slot() {
    let state = passive("b");
    let reattach = Action::Attach {
        to: name(REMOTE),
        epoch: EPOCH,
        from: WalFrom::Both,
    };
    for (postgres, expected) in [
        (following_remote(None), Action::Detach { epoch: EPOCH }),
        (following_remote(Some(0)), reattach),
    ] {
        assert_eq!(action(&state, &postgres, &remote(SOURCE)), Action::Idle);
        for used in OUTDATED {
            assert_eq!(action(&state, &postgres, &remote(used)), expected, "{used}");
        }
    }
}

/// The epoch is the same in every case: a member of a standby cluster follows in the epoch that the
/// promotion of its site begins.
#[test]
fn rewound_member_that_lost_its_source_is_stopped_and_cloned() {
    let starting = PostgresStatus::Starting {
        for_ms: 500,
        rewound_for: Some(EPOCH),
    };
    let stopped = PostgresStatus::Unusable {
        why: "not consistent".to_owned(),
        clone_would_cure: true,
    };
    for (state, current, lost) in [
        // The site was promoted.
        (super::clone::without_b(), member("a"), remote(SOURCE)),
        (super::clone::without_b(), member("a"), member("c")),
        // The standby leader or the source has changed.
        (passive("a"), member("a"), remote(SOURCE)),
        (passive("a"), member("a"), member("c")),
        (passive("b"), remote(SOURCE), remote(OUTDATED[0])),
    ] {
        assert_eq!(action(&state, &starting, &current), Action::Idle);
        assert_eq!(action(&state, &starting, &lost), Action::StopDiverged);
        let next = action(&state, &stopped, &lost);
        assert!(matches!(next, Action::Clone { .. }), "{lost:?}: {next:?}");
    }
}

/// The action of b, whose primary a is recorded at `a:5432`. `reported` are members and their hosts.
fn action_after_move(configured: Option<&str>, reported: &[(&str, &str)]) -> Action {
    let mut state = serving();
    for (member, record) in &mut state.members {
        record.addresses.postgres = format!("{member}:5432");
    }
    let reports = reported.iter().map(|(member, host)| {
        let mut report = report(member, 1, standby(200));
        report.addresses.postgres = format!("{host}:5432");
        (name(member), ReceivedReport::new(report, Duration::ZERO))
    });
    let PostgresStatus::Standby(mut own) = standby(100) else {
        panic!("expected a standby")
    };
    let (member, epoch) = (name("a"), EPOCH);
    own.receiver = None;
    own.at_end_of_wal = configured.is_none();
    own.follows = configured.map(|_| Follows { member, epoch });
    let used = configured.map(|it| ConfiguredUpstream::Member(name("a"), it.parse().ok()));
    let (reports, health) = (reports.collect(), Health::default());
    let postgres = PostgresStatus::Standby(own);
    with_view(&state, &postgres, None, false, &reports, &health, |view| {
        let view = MemberView {
            configured_upstream: used.as_ref(),
            ..view.clone()
        };
        decide_member(&view).action
    })
}

#[test]
fn standby_never_streams_from_an_address_that_its_upstream_has_left() {
    let detach = Action::Detach { epoch: EPOCH };
    assert_eq!(action_after_move(Some("old:5432"), &[("a", "a")]), detach);
    for current in [&[][..], &[("a", "a"), ("c", "c")]] {
        assert_eq!(action_after_move(Some("a:5432"), current), Action::Idle);
        let action = action_after_move(None, current);
        std::assert_matches!(action, Action::Attach { .. });
    }
    for outdated in [
        &[("a", "new")][..],
        &[("c", "a")],
        &[("a", "a"), ("c", "a")],
    ] {
        assert_eq!(action_after_move(Some("a:5432"), outdated), detach);
        assert_eq!(action_after_move(None, outdated), Action::Idle);
    }
}
