//! The history records when a member was lost, returned or was rebooted.

use std::time::Duration;

use cluster_core::cluster::command::COMMAND_VERSION;
use cluster_core::cluster::feature_version::{MEMBER_PRESENCE, OLDEST};
use cluster_core::features::history::entry::{HISTORY_KEPT, PRESENCE_KEPT};
use cluster_core::features::history::leader::presence_change;
use cluster_core::{
    Addresses, Applied, ClusterView, Command, EventKind, NodeId, StampedCommand, apply,
};

use crate::cluster::name;
use crate::failover::decisions::Fixture;
use crate::typed_events::record_version;

const NOTHING: [&str; 0] = [];

/// A cluster with an established leader that knows the boot of each host.
fn cluster() -> Fixture {
    let mut fixture = Fixture::new();
    fixture.leading_for = Duration::from_secs(3600);
    record_version(&mut fixture.state, MEMBER_PRESENCE);
    for member in ["a", "b", "c"] {
        boot(&mut fixture, member, "first");
    }
    assert_eq!(record(&mut fixture, 0), NOTHING);
    fixture
}

fn boot(fixture: &mut Fixture, member: &str, id: &str) {
    fixture.report(member).health.membership.boot_id = Some(id.to_owned());
}

fn silence(fixture: &mut Fixture, member: &str, seconds: u64) {
    let seen = fixture.reports.get_mut(&name(member)).expect("a report");
    seen.age = Duration::from_secs(seconds);
}

/// What the leader proposes, after `change` to its view.
fn proposal(fixture: &Fixture, change: fn(&mut ClusterView)) -> Option<Command> {
    fixture.with_view(&[], |view| {
        let mut view = view.clone();
        view.leading_for = fixture.leading_for;
        change(&mut view);
        presence_change(&view)
    })
}

/// Applies what the leader proposes at this second, each command twice, and returns the new entries.
fn record(fixture: &mut Fixture, second: u64) -> Vec<String> {
    let index = 2000 + second;
    while let Some(command) = proposal(fixture, |_| {}) {
        assert_eq!(command.feature_version(), MEMBER_PRESENCE);
        let stamp = StampedCommand {
            version: COMMAND_VERSION,
            at_unix_ms: second * 1000,
            command,
        };
        for expected in [Applied::Changed, Applied::Unchanged] {
            assert_eq!(apply(&mut fixture.state, index, &stamp), Ok(expected));
        }
    }
    let new = fixture.state.history.iter().filter(|it| it.index == index);
    new.map(|it| {
        let member = it.member.as_ref().expect("a member");
        format!("{} {member} {}", it.what, it.reason)
    })
    .collect()
}

#[test]
fn a_lasting_silence_and_its_end_are_recorded_once() {
    let mut fixture = cluster();
    silence(&mut fixture, "c", 40);
    let lost = record(&mut fixture, 100);
    assert_eq!(lost.len(), 1, "{lost:?}");
    assert!(
        lost[0].starts_with("member-lost c has not responded for 40"),
        "{lost:?}"
    );
    // A new leader has no report of it.
    let report = fixture.reports.remove(&name("c")).expect("a report");
    for (second, leading) in [(200, 0), (300, 100)] {
        fixture.leading_for = Duration::from_secs(leading);
        assert_eq!(record(&mut fixture, second), NOTHING);
    }
    fixture.reports.insert(name("c"), report);
    silence(&mut fixture, "c", 0);
    assert_eq!(
        record(&mut fixture, 780),
        ["member-returned c is back after at least 12 min"]
    );
}

#[test]
fn a_blip_and_a_restart_of_the_daemon_are_not_recorded() {
    let mut fixture = cluster();
    silence(&mut fixture, "c", 29);
    assert_eq!(record(&mut fixture, 100), NOTHING);
    silence(&mut fixture, "c", 0);
    fixture.report("c").daemon_start = "second".to_owned();
    assert_eq!(record(&mut fixture, 101), NOTHING);
}

#[test]
fn a_reboot_is_named_however_long_it_took() {
    let mut fixture = cluster();
    boot(&mut fixture, "b", "second");
    assert_eq!(
        record(&mut fixture, 1),
        ["member-rebooted b its host was rebooted"]
    );
    silence(&mut fixture, "b", 40);
    record(&mut fixture, 100);
    silence(&mut fixture, "b", 0);
    boot(&mut fixture, "b", "third");
    assert_eq!(
        record(&mut fixture, 780),
        ["member-rebooted b is back after at least 12 min; its host was rebooted"]
    );
}

#[test]
fn a_replacement_host_is_no_reboot() {
    let mut fixture = cluster();
    boot(&mut fixture, "c", "other");
    fixture.report("c").node = NodeId(9);
    assert_eq!(record(&mut fixture, 1), NOTHING);
    fixture
        .state
        .members
        .get_mut(&name("c"))
        .expect("a member")
        .node = NodeId(9);
    assert_eq!(record(&mut fixture, 2), NOTHING);
}

#[test]
fn a_deaf_or_new_leader_records_no_loss() {
    let mut fixture = cluster();
    silence(&mut fixture, "c", 600);
    let changes: [fn(&mut ClusterView); 3] = [
        |view| view.is_called_by_quorum = false,
        |view| view.listening_for = Duration::from_secs(1),
        |view| view.leading_for = Duration::from_secs(1),
    ];
    assert!(proposal(&fixture, |_| {}).is_some());
    for change in changes {
        assert_eq!(proposal(&fixture, change), None);
    }
}

#[test]
fn nothing_is_recorded_while_a_member_of_the_previous_release_may_remain() {
    let mut fixture = cluster();
    fixture.state.security.peers.feature_version = Some(OLDEST);
    silence(&mut fixture, "c", 600);
    boot(&mut fixture, "b", "second");
    assert_eq!(proposal(&fixture, |_| {}), None);
}

#[test]
fn a_flapping_member_displaces_only_its_own_entries() {
    let mut fixture = cluster();
    boot(&mut fixture, "b", "second");
    record(&mut fixture, 1);
    let before = fixture.state.history.clone();
    for round in 1..=HISTORY_KEPT as u64 {
        silence(&mut fixture, "c", 40);
        assert_eq!(record(&mut fixture, round * 100).len(), 1);
        silence(&mut fixture, "c", 0);
        assert_eq!(record(&mut fixture, round * 100 + 1).len(), 1);
    }
    let history = &fixture.state.history;
    assert!(history.starts_with(&before));
    assert_eq!(history.len(), before.len() + PRESENCE_KEPT - 1);
    assert_eq!(
        history.last().map(|it| &it.what),
        Some(&EventKind::MemberReturned)
    );
}

/// Describes b at this host, and returns the new entries.
fn describe_at(fixture: &mut Fixture, index: u64, host: &str) -> Vec<String> {
    let member = &fixture.state.members[&name("b")];
    let command = Command::Describe {
        member: name("b"),
        addresses: Addresses {
            peer: format!("{host}:1"),
            http: format!("{host}:2"),
            ..Addresses::default()
        },
        tags: member.tags.clone(),
        incarnation: member.incarnation,
    };
    let stamp = StampedCommand {
        version: COMMAND_VERSION,
        at_unix_ms: 0,
        command,
    };
    apply(&mut fixture.state, index, &stamp).expect("b is a member");
    let new = fixture.state.history.iter().filter(|it| it.index == index);
    new.map(|it| format!("{} {}", it.what, it.reason)).collect()
}

#[test]
fn a_new_address_is_recorded_once_every_member_would_record_it() {
    let mut fixture = cluster();
    assert_eq!(describe_at(&mut fixture, 3001, "old"), NOTHING);
    assert_eq!(
        describe_at(&mut fixture, 3002, "new"),
        ["member-moved has the new address new:1; it was old:1"]
    );
    assert_eq!(describe_at(&mut fixture, 3003, "new"), NOTHING);
    fixture.state.security.peers.feature_version = Some(OLDEST);
    assert_eq!(describe_at(&mut fixture, 3004, "old"), NOTHING);
}
