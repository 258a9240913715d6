//! Snapshots: one at a time, failed when their epoch ends or their member is lost, and the settings
//! restored from them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cluster_core::base::durability::Mode;
use cluster_core::features::settings::values::MemberSettings;
use cluster_core::features::snapshots::commands::SnapshotSpec;
use cluster_core::features::snapshots::leader::{UNREACHABLE_LIMIT, fail_if_unreachable};
use cluster_core::features::snapshots::state::{
    FILES_KEPT, MEMBER_UNREACHABLE, MemberPart, Origin, PartStatus, SNAPSHOTS_KEPT, SnapshotFile,
};
use cluster_core::{
    Addresses, Applied, ClusterId, ClusterState, ClusterView, Command, Epoch, Generation, Lsn,
    MemberKind, NodeId, Reason, Rejected, Settings, SnapshotId, TimelineId, Verdict,
};

use crate::cluster::{
    commit, commit_grant, formed, grant, must_apply, name, revoke, rule, seal, serving,
};
use crate::failover::decisions::Fixture;

fn id(number: u128) -> SnapshotId {
    SnapshotId::from_random(number)
}

fn begin(number: u128, backup_member: &str) -> Command {
    Command::BeginSnapshot {
        id: id(number),
        spec: SnapshotSpec {
            backup_member: name(backup_member),
            recipients: Vec::new(),
            by: "a test".to_owned(),
        },
    }
}

fn part(number: u128, member: &str) -> Command {
    let part = MemberPart {
        node: NodeId(1),
        kind: MemberKind::Database,
        incarnation: None,
        postgres: "streaming".to_owned(),
        timeline: Some(TimelineId(1)),
        lsn: Some(Lsn(100)),
        version: "0".to_owned(),
        server_version: None,
        addresses: Addresses::default(),
        repository: None,
    };
    Command::DescribeSnapshot {
        id: id(number),
        member: name(member),
        part: Box::new(part),
    }
}

fn complete(number: u128, backup_member: &str) -> Command {
    Command::CompleteSnapshot {
        id: id(number),
        member: name(backup_member),
        file: SnapshotFile {
            bytes: 7,
            sha256: "00".to_owned(),
            timeline: TimelineId(1),
            start: Lsn(100),
            end: Lsn(200),
            major: 15,
        },
    }
}

fn fail_snapshot(number: u128) -> Command {
    Command::FailSnapshot {
        id: id(number),
        why: "no disk space".to_owned(),
    }
}

fn part_status(state: &ClusterState, number: u128, member: &str) -> (PartStatus, Option<String>) {
    let (status, reason) = state.snapshots[&id(number)].status_of(&name(member));
    (status, reason.map(str::to_owned))
}

#[test]
fn snapshot_completes_with_unreachable_member_listed_as_missing() {
    let mut state = serving();
    must_apply(&mut state, begin(1, "b"));
    assert_eq!(commit(&mut state, begin(1, "b")), Ok(Applied::Unchanged));
    assert_eq!(part_status(&state, 1, "a"), (PartStatus::Processing, None));
    must_apply(&mut state, part(1, "a"));
    let early = commit(&mut state, complete(1, "b"));
    std::assert_matches!(early, Err(Rejected::Refused(_)));
    must_apply(&mut state, part(1, "b"));
    let other = commit(&mut state, complete(1, "a"));
    std::assert_matches!(other, Err(Rejected::Refused(_)));
    must_apply(&mut state, complete(1, "b"));
    assert_eq!(commit(&mut state, complete(1, "b")), Ok(Applied::Unchanged));
    for (member, status, reason) in [
        ("a", PartStatus::Completed, None),
        ("b", PartStatus::Completed, None),
        (
            "c",
            PartStatus::Missing,
            Some(MEMBER_UNREACHABLE.to_owned()),
        ),
    ] {
        assert_eq!(part_status(&state, 1, member), (status, reason), "{member}");
    }
    assert_eq!(part_status(&state, 1, "nobody").0, PartStatus::Missing);
    // A failure reported by a lagging member undoes nothing. A lost file has its own command.
    let behind = commit(&mut state, fail_snapshot(1));
    std::assert_matches!(behind, Err(Rejected::Refused(_)));
    assert_eq!(part_status(&state, 1, "a"), (PartStatus::Completed, None));
    let gone = Command::LoseSnapshot {
        id: id(1),
        why: "gone".to_owned(),
    };
    must_apply(&mut state, gone.clone());
    assert_eq!(
        part_status(&state, 1, "a"),
        (PartStatus::Missing, Some("gone".to_owned()))
    );
    assert!(
        commit(&mut state, gone).is_err(),
        "the file is already lost"
    );
    let late = commit(&mut state, part(1, "c"));
    std::assert_matches!(late, Err(Rejected::Refused(_)));
}

#[test]
fn snapshots_run_one_at_a_time_and_need_a_primary() {
    let mut state = serving();
    must_apply(&mut state, begin(1, "b"));
    let second = commit(&mut state, begin(2, "c")).expect_err("a snapshot is already open");
    assert!(
        second.to_string().contains("only one can run at a time"),
        "{second}"
    );
    must_apply(&mut state, fail_snapshot(1));
    assert_eq!(part_status(&state, 1, "b").0, PartStatus::Failed);
    must_apply(&mut state, begin(2, "c"));
    must_apply(&mut state, fail_snapshot(2));
    revoke(&mut state);
    let without = commit(&mut state, begin(3, "b")).expect_err("no primary");
    assert!(without.to_string().contains("no primary"), "{without}");
}

/// A copy taken across a failover would mix two histories.
#[test]
fn epoch_change_aborts_running_snapshot() {
    let mut state = serving();
    must_apply(&mut state, begin(1, "b"));
    must_apply(&mut state, part(1, "b"));
    revoke(&mut state);
    let both = vec![seal("b", 2, 200), seal("c", 2, 150)];
    let next = grant(&state, "b", rule(2, 2, 1, &["c"]), both);
    assert_eq!(commit_grant(&mut state, next), Ok(Applied::Changed));
    let rejected = commit(&mut state, complete(1, "b"));
    std::assert_matches!(rejected, Err(Rejected::WrongEpoch { .. }));
}

#[test]
fn only_the_newest_files_of_a_member_are_kept_and_the_catalogue_is_bounded() {
    let mut state = serving();
    let last = SNAPSHOTS_KEPT as u128 + 5;
    for number in 1..=last {
        let mut take = |command| {
            let stamp = cluster_core::StampedCommand {
                version: 1,
                at_unix_ms: 0,
                command,
            };
            let index = u64::try_from(number).expect("small");
            cluster_core::apply(&mut state, index, &stamp).expect("applied");
        };
        take(begin(number, "b"));
        take(part(number, "b"));
        take(complete(number, "b"));
    }
    assert_eq!(state.snapshots.len(), SNAPSHOTS_KEPT);
    let with_file: BTreeSet<SnapshotId> = state
        .snapshots
        .iter()
        .filter(|(_, snapshot)| snapshot.file().is_some())
        .map(|(id, _)| id.clone())
        .collect();
    let newest = (last - FILES_KEPT as u128 + 1..=last).map(id).collect();
    assert_eq!(with_file, newest);
    assert_eq!(part_status(&state, last - 2, "b").0, PartStatus::Missing);
}

#[test]
fn snapshot_of_unreachable_member_fails_only_after_timeout() {
    let mut state = serving();
    let decide = |state: &ClusterState, leading_for| {
        let (reports, requests) = (BTreeMap::new(), BTreeMap::new());
        let view = ClusterView::settled(NodeId(1), state, &reports, &[], &requests);
        fail_if_unreachable(&ClusterView {
            leading_for,
            ..view
        })
    };
    assert_eq!(
        decide(&state, UNREACHABLE_LIMIT),
        Verdict::Pass,
        "no snapshot is open"
    );
    must_apply(&mut state, begin(1, "b"));
    let early = decide(&state, UNREACHABLE_LIMIT - Duration::from_millis(1));
    assert_eq!(early, Verdict::Pass);
    let Verdict::Propose(command, reason) = decide(&state, UNREACHABLE_LIMIT) else {
        panic!("expected a proposal");
    };
    assert_eq!(reason, Reason::SnapshotAbandoned(name("b")));
    must_apply(&mut state, *command);
    assert_eq!(part_status(&state, 1, "c").0, PartStatus::Failed);
    assert_eq!(
        decide(&state, UNREACHABLE_LIMIT),
        Verdict::Pass,
        "the snapshot has ended"
    );
}

#[test]
fn a_member_gets_time_to_report_after_an_election_or_a_stall() {
    let mut state = serving();
    must_apply(&mut state, begin(1, "b"));
    let (mut fixture, long) = (Fixture::new(), UNREACHABLE_LIMIT * 100);
    fixture.state = state;
    fixture.reports.get_mut(&name("b")).expect("a member").age = long;
    let fails = |leading_for, listening_for| {
        fixture.with_view(&[], |view| {
            let view = ClusterView {
                leading_for,
                listening_for,
                ..view.clone()
            };
            fail_if_unreachable(&view) != Verdict::Pass
        })
    };
    let short = UNREACHABLE_LIMIT - Duration::from_millis(1);
    assert!(!fails(short, short), "the report is from an earlier term");
    let grace = fixture.state.settings.times().lease * 3;
    assert!(!fails(long, grace), "the leader itself was cut off");
    let between_stalls = grace + Duration::from_millis(1);
    assert!(between_stalls < UNREACHABLE_LIMIT);
    assert!(fails(long, between_stalls), "stalls postpone the timeout");
}

fn restored(member: &str, settings: Settings) -> Command {
    Command::Restored {
        member: name(member),
        origin: Box::new(Origin {
            snapshot: id(1),
            cluster: ClusterId("old".to_owned()),
            generation: Generation(1),
            epoch: Epoch(7),
            timeline: TimelineId(3),
            end: Lsn(200),
            repositories: BTreeSet::from(["/srv/old".to_owned()]),
        }),
        settings: Box::new(settings),
    }
}

#[test]
fn compatible_snapshot_settings_are_restored() {
    let mut state = formed(Mode::Async);
    state.system_identifier = None;
    let mut settings = Settings {
        mode: Mode::Sync,
        maximum_lag_on_failover_bytes: 5,
        ..Settings::default()
    };
    settings.zones.insert(name("long-gone"), "east".to_owned());
    settings.zones.insert(name("a"), "west".to_owned());
    let own = MemberSettings::default();
    settings.members.insert(name("long-gone"), own);
    state.initializer = None;
    let early = commit(&mut state, restored("a", settings.clone()));
    std::assert_matches!(early, Err(Rejected::InvalidState(_)));
    must_apply(&mut state, Command::Initialize { member: name("a") });
    let other = commit(&mut state, restored("b", settings.clone()));
    std::assert_matches!(other, Err(Rejected::InvalidState(_)));
    must_apply(&mut state, restored("a", settings.clone()));
    assert_eq!(state.settings.mode, Mode::Sync);
    assert_eq!(state.settings.maximum_lag_on_failover_bytes, 5);
    assert_eq!(state.settings.zones.len(), 1);
    assert!(state.settings.members.is_empty());
    assert_eq!(
        commit(&mut state, restored("a", settings)),
        Ok(Applied::Unchanged)
    );
    assert_eq!(
        state.epoch(),
        Epoch::NONE,
        "the snapshot's epoch is not restored"
    );
    let data = Command::Initialized {
        member: name("a"),
        system_identifier: 7,
        timeline: TimelineId(3),
    };
    must_apply(&mut state, data);
    state.origin = None;
    let late = commit(&mut state, restored("a", Settings::default()));
    std::assert_matches!(late, Err(Rejected::InvalidState(_)));
}

/// If the settings need more members than exist, the initial settings stay and the data is still
/// restored.
#[test]
fn incompatible_settings_do_not_block_data_restore() {
    let mut state = formed(Mode::Async);
    state.system_identifier = None;
    state.initializer = Some(name("a"));
    let settings = Settings {
        mode: Mode::Strict,
        k: 8,
        k_min: 8,
        ..Settings::default()
    };
    must_apply(&mut state, restored("a", settings));
    assert_eq!(state.settings.mode, Mode::Async);
    assert!(state.origin.is_some());
    let entry = state.history.last().expect("noted");
    assert!(
        entry.reason.contains("were not applied"),
        "{}",
        entry.reason
    );
}
