//! Recovery from the permanent loss of the Raft majority.

mod survey;

use std::collections::{BTreeMap, BTreeSet};

use cluster_core::base::durability::Mode;
use cluster_core::cluster::invariants;
use cluster_core::features::failover::commands::Grant;
use cluster_core::features::quorum_recovery::plan::{
    EPOCHS_SKIPPED, RecoveryPlan, RecoveryRequest, Refusal, Survivor, TIMELINES_SKIPPED, plan,
};
use cluster_core::features::quorum_recovery::state::RaftGeneration;
use cluster_core::features::quorum_recovery::survey::archive::{
    ArchiveContents, ArchiveState, ArchivedTimeline, WalRange,
};
use cluster_core::{
    ClusterState, ClusterView, Command, Epoch, Incarnation, Lsn, MemberKind, MemberName, NodeId,
    RequestId, RequestKind, SealReport, TimelineId, Verdict, WalEnd, decide_cluster,
};

use crate::cluster::{commit_grant, must_apply, name, seal, serving};
use crate::failover::decisions::Fixture;

type Reports = BTreeMap<MemberName, Survivor>;

/// The databases a (the primary), b and c, and the witnesses d and e.
pub fn five_voters() -> ClusterState {
    let mut state = serving();
    for (node, witness) in [(3, "d"), (4, "e")] {
        let mut member = state.members[&name("a")].clone();
        member.node = NodeId(node);
        member.kind = MemberKind::Witness;
        member.incarnation = None;
        state.members.insert(name(witness), member);
    }
    state
}

pub fn reports(state: &ClusterState, survivors: &[&str]) -> Reports {
    let voters: BTreeSet<NodeId> = state.members.values().map(|member| member.node).collect();
    let record = state.quorum_recovery.as_ref();
    let report = |member: &&str| {
        let known = &state.members[&name(member)];
        let survivor = Survivor {
            node: known.node,
            generation: record.map_or(RaftGeneration(1), |record| record.generation),
            last_entry: (1, 40),
            state: state.clone(),
            voters: vec![voters.clone()],
            plan: None,
            answering: BTreeSet::new(),
            data: known.incarnation,
            position: None,
            archive: ArchiveState::Absent,
            contents: ArchiveContents::default(),
        };
        (name(member), survivor)
    };
    survivors.iter().map(report).collect()
}

pub fn report<'a>(reports: &'a mut Reports, member: &str) -> &'a mut Survivor {
    reports.get_mut(&name(member)).expect("a survivor")
}

fn request(lost: &[&str]) -> RecoveryRequest {
    RecoveryRequest {
        lost: lost.iter().map(|member| name(member)).collect(),
        accept_archive_loss: false,
        by: "ann".to_owned(),
        unix_ms: 0,
        random: 7,
    }
}

pub fn planned(lost: &[&str], reports: &Reports) -> RecoveryPlan {
    let made = plan(&request(lost), reports).expect("a plan");
    assert_eq!(invariants::check(&made.state), Vec::<String>::new());
    made
}

pub fn archive(timeline: u32, lsn: u64) -> ArchiveState {
    ArchiveState::Ends(WalEnd {
        timeline: TimelineId(timeline),
        lsn: Lsn(lsn),
    })
}

/// The grant that the leader proposes when these members have sealed on timeline 2.
fn grant(state: &ClusterState, ends: &[(&str, u64)], lease_waited_out: bool) -> Option<Grant> {
    let mut fixture = Fixture::at(state.clone());
    let has_sealed = |member: &MemberName| ends.iter().any(|end| end.0 == member.as_str());
    fixture.reports.retain(|member, _| has_sealed(member));
    for (member, end) in ends {
        fixture.report(member).seal = Some(SealReport {
            target: state.epoch().next(),
            ..seal(member, 2, *end)
        });
    }
    let decided = fixture.with_view(&[], |view| {
        decide_cluster(&ClusterView {
            lease_waited_out,
            leading_for: std::time::Duration::from_secs(60),
            ..view.clone()
        })
    });
    match decided.verdict {
        Verdict::Propose(command, _) => match *command {
            Command::Grant(grant) => Some(*grant),
            _ => None,
        },
        _ => None,
    }
}

#[test]
fn recovery_is_refused_unless_every_member_is_accounted_for() {
    let state = five_voters();
    let refusal = |lost: &[&str], reports: &Reports| plan(&request(lost), reports).err();
    let majority = reports(&state, &["b", "c", "d"]);
    assert!(matches!(
        refusal(&["a", "e"], &majority),
        Some(Refusal::HasQuorum(_))
    ));
    let mut lone = reports(&state, &["b"]);
    let others = ["a", "c", "d", "e"];
    let unaccounted = Refusal::Unaccounted("e".to_owned());
    assert_eq!(refusal(&others[..3], &lone), Some(unaccounted));
    assert_eq!(
        refusal(&["x"], &lone),
        Some(Refusal::UnknownMember(name("x")))
    );
    report(&mut lone, "b").answering.insert(name("a"));
    assert_eq!(
        refusal(&others, &lone),
        Some(Refusal::Answers("a".to_owned()))
    );
    report(&mut lone, "b").answering.insert(name("d"));
    assert!(matches!(
        refusal(&others, &lone),
        Some(Refusal::HasQuorum(_))
    ));
    let witnesses = reports(&state, &["d", "e"]);
    assert_eq!(refusal(&["a", "b", "c"], &witnesses), Some(Refusal::NoData));
}

#[test]
fn the_most_recent_log_is_carried_over_without_lost_members_or_open_requests() {
    let stale = five_voters();
    let mut state = stale.clone();
    state.settings.mode = Mode::Strict;
    state.settings.zones.insert(name("a"), "east".to_owned());
    let ask = Command::Ask {
        id: RequestId("r".to_owned()),
        kind: RequestKind::Reload { member: name("b") },
        by: "ann".to_owned(),
    };
    must_apply(&mut state, ask);
    let mut all = reports(&state, &["b"]);
    all.extend(reports(&stale, &["d"]));
    report(&mut all, "b").last_entry = (2, 30);
    let made = planned(&["a", "c", "e"], &all);
    assert_eq!((made.source.as_str(), made.index), ("b", 31));
    assert_eq!(made.state.members.len(), 2);
    assert!(made.state.open_requests().is_empty() && made.state.settings.zones.is_empty());
    assert!(made.state.history.starts_with(&state.history));
    assert!(made.state.ledger.entries.starts_with(&state.ledger.entries));
    assert_eq!(made.state.settings.mode, Mode::Strict);
    assert!(made.blocks_writes() && made.warnings[0].contains("writes will block"));
    assert!(!made.record.is_lossless);
}

#[test]
fn the_loss_is_zero_only_if_every_database_survives() {
    let mut state = five_voters();
    let third = state.members.get_mut(&name("c")).expect("a member");
    third.kind = MemberKind::Witness;
    let mut all = reports(&state, &["a", "b"]);
    assert!(planned(&["c", "d", "e"], &all).record.is_lossless);
    report(&mut all, "a").data = None;
    assert!(!planned(&["c", "d", "e"], &all).record.is_lossless);
}

#[test]
fn a_repeated_request_resumes_and_a_further_loss_starts_another_generation() {
    let state = five_voters();
    let first = planned(&["a", "d", "e"], &reports(&state, &["b", "c"]));
    let mut all = reports(&first.state, &["b"]);
    report(&mut all, "b").plan = Some(first.clone());
    let second = planned(&["a", "c", "d", "e"], &all);
    assert!(second.record.generation > first.record.generation);
    all.extend(reports(&state, &["c"]));
    let again = RecoveryRequest {
        random: 8,
        ..request(&["a", "d", "e"])
    };
    assert_eq!(plan(&again, &all).as_ref(), Ok(&first));
    let racing = plan(&again, &reports(&state, &["b", "c"])).expect("a plan");
    assert_ne!(racing.record.generation, first.record.generation);
}

#[test]
fn only_excluded_nodes_of_an_earlier_generation_are_superseded() {
    let state = five_voters();
    let made = planned(&["a", "d", "e"], &reports(&state, &["b", "c"]));
    let old = RaftGeneration(1);
    assert!(made.state.supersedes(&name("a"), NodeId(0), old));
    assert!(!made.state.supersedes(&name("b"), NodeId(1), old));
    assert!(made.state.supersedes(&name("b"), NodeId(9), old));
    assert!(
        !made
            .state
            .supersedes(&name("a"), NodeId(0), made.record.generation)
    );
    assert!(!state.supersedes(&name("x"), NodeId(9), old));
}

#[test]
fn the_first_grant_waits_for_the_lease_and_every_seal_in_every_mode() {
    for mode in [Mode::Async, Mode::Sync, Mode::Strict] {
        let mut old = five_voters();
        old.settings.mode = mode;
        let mut state = planned(&["a", "d", "e"], &reports(&old, &["b", "c"])).state;
        let both = [("b", 150), ("c", 180)];
        assert_eq!(grant(&state, &both, false), None, "{mode:?}");
        assert_eq!(grant(&state, &both[..1], true), None, "{mode:?}");
        let first = grant(&state, &both, true).expect("a grant");
        assert_eq!(
            (first.member.as_str(), first.incarnation),
            ("c", Incarnation(1))
        );
        assert_eq!(first.epoch, Epoch(EPOCHS_SKIPPED + 2));
        assert_eq!(first.timeline, TimelineId(TIMELINES_SKIPPED + 3));
        commit_grant(&mut state, first).expect("accepted");
    }
}

#[test]
fn archived_wal_is_never_lost_silently() {
    let lost = ["a", "c", "d", "e"];
    let mut all = reports(&five_voters(), &["b"]);
    report(&mut all, "b").archive = archive(2, 300);
    let state = planned(&lost, &all).state;
    let loss = |end| grant(&state, &[("b", end)], true).map(|grant| grant.loss);
    assert_eq!(loss(300), Some(None));
    assert_eq!(loss(200), None, "only an operator may accept the loss");

    let accepting = RecoveryRequest {
        accept_archive_loss: true,
        ..request(&lost)
    };
    for found in [
        ArchiveState::Unreadable("denied".to_owned()),
        archive(90, 300),
    ] {
        report(&mut all, "b").archive = found;
        assert!(matches!(
            plan(&request(&lost), &all),
            Err(Refusal::Archive(_))
        ));
        let made = plan(&accepting, &all).expect("a plan");
        assert!(made.record.archived.is_none() && made.warnings[0].contains("WAL archive"));
    }
    let made = plan(&accepting, &all).expect("a plan");
    assert_eq!(
        made.state.ledger.highest(),
        TimelineId(90 + TIMELINES_SKIPPED)
    );
}

pub fn wal_end(timeline: u32, lsn: u64) -> WalEnd {
    WalEnd {
        timeline: TimelineId(timeline),
        lsn: Lsn(lsn),
    }
}

/// b is at `own` on timeline 2, and the archive has these ranges of a timeline 4 that forks at 500.
fn after_unknown_failover(own: u64, ranges: &[(u64, u64)]) -> Reports {
    let mut all = reports(&five_voters(), &["b"]);
    let range = |&(from, to): &(u64, u64)| WalRange {
        from: Lsn(from),
        to: Lsn(to),
        last_record: Lsn(to),
    };
    let survivor = report(&mut all, "b");
    survivor.position = Some(wal_end(2, own));
    survivor.contents.timelines = vec![
        ArchivedTimeline {
            id: TimelineId(2),
            fork: None,
            ranges: vec![range(&(200, 400))],
        },
        ArchivedTimeline {
            id: TimelineId(4),
            fork: Some(wal_end(2, 500)),
            ranges: ranges.iter().map(range).collect(),
        },
    ];
    survivor.archive = ArchiveState::Ends(survivor.contents.end().expect("WAL"));
    all
}

#[test]
fn an_unknown_timeline_is_replayed_as_far_as_it_continues_a_survivor() {
    let lost = ["a", "c", "d", "e"];
    let made = planned(&lost, &after_unknown_failover(300, &[(400, 900)]));
    assert_eq!(made.record.archived, Some(wal_end(4, 900)));
    let adopted = made.state.ledger.entry(TimelineId(4)).expect("an entry");
    assert_eq!((adopted.parent, adopted.fork()), (TimelineId(2), Lsn(500)));

    let accepting = RecoveryRequest {
        accept_archive_loss: true,
        ..request(&lost)
    };
    let whole: &[(u64, u64)] = &[(400, 900)];
    let with_gap: &[(u64, u64)] = &[(400, 600), (800, 900)];
    for (own, ranges, reached, unused) in [
        (501, whole, None, "timeline 4 from 0/1F4 to 0/384"),
        (100, whole, None, "timeline 2 from 0/C8 to 0/190"),
        (300, with_gap, Some(600), "timeline 4 from 0/320 to 0/384"),
    ] {
        let all = after_unknown_failover(own, ranges);
        let refusal = plan(&request(&lost), &all).expect_err("a refusal");
        assert!(refusal.to_string().contains(unused), "{refusal}");
        let made = plan(&accepting, &all).expect("a plan");
        assert!(made.warnings[0].contains(unused), "{:?}", made.warnings);
        assert_eq!(made.record.archived, reached.map(|lsn| wal_end(4, lsn)));
        let highest = TimelineId(4 + TIMELINES_SKIPPED);
        assert_eq!(made.state.ledger.highest(), highest);
    }
}
