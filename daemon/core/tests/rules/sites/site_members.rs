//! A member's decisions while its site changes role, and when its data conflicts with the source's.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_core::base::durability::Mode;
use cluster_core::base::lease::{BootTime, Holder};
use cluster_core::base::postgres::{Follows, Standby, Stopped};
use cluster_core::base::remote_primary::{REMOTE, RemotePrimary};
use cluster_core::cluster::report::LongOperation;
use cluster_core::cluster::view::{
    ConflictKind, CopyState, Divergence, DurableState, InsufficientSpace, Marker, ProcessSet,
    SourceConflict,
};
use cluster_core::features::sites::diverged::{CHECK_INTERVAL, check};
use cluster_core::features::sites::state::{
    Confirmation, Demotion, DemotionStage, DivergedCopy, Handoff, Pairing, Side,
};
use cluster_core::{
    Action, Cause, ClusterState, Command, Epoch, Health, Incarnation, Lsn, MemberName, MemberView,
    Phase, PostgresStatus, ReceivedReport, RequestId, RequestKind, TimelineId, WalEnd, WalFrom,
    cancellation, decide_member,
};

use crate::cluster::{formed, must_apply, name, serving};
use crate::failover::decisions::{primary, report, standby};
use crate::replication::clone::with_view;

const NOW: BootTime = BootTime(Duration::from_secs(100));
const EPOCH: Epoch = Epoch(1);
const END: WalEnd = WalEnd {
    timeline: TimelineId(2),
    lsn: Lsn(200),
};
const FOREIGN: ConflictKind = ConflictKind::OtherDatabase {
    system_identifier: 99,
};

struct Member {
    me: MemberName,
    state: ClusterState,
    durable: DurableState,
    conflict: Option<SourceConflict>,
    busy: Option<LongOperation>,
    reports: BTreeMap<MemberName, ReceivedReport>,
}

impl Member {
    /// A member of a cluster whose primary is a.
    fn active(me: &str) -> Member {
        let held = if me == "a" { EPOCH } else { Epoch::NONE };
        Member {
            me: name(me),
            state: serving(),
            durable: DurableState {
                incarnation: Some(Incarnation(1)),
                min_epoch: EPOCH,
                used: held,
                promoted: held,
                line: Some(EPOCH),
                ..DurableState::default()
            },
            conflict: None,
            busy: None,
            reports: BTreeMap::new(),
        }
    }

    /// A member of a standby cluster whose last primary was a.
    fn passive(me: &str, leader: &str) -> Member {
        let mut member = Member::active(me);
        member.state.settings.standby_cluster = Some(source());
        member.state.standby_leader = Some(name(leader));
        member.state.latest_epoch.as_mut().expect("an epoch").phase = Phase::Released;
        member
    }

    fn finds(&mut self, kind: ConflictKind) {
        let checked_at = NOW;
        self.conflict = Some(SourceConflict { kind, checked_at });
    }

    fn confirms(&mut self, is_frozen: bool) {
        self.state.site.handoff = Some(Handoff {
            id: RequestId("h".to_owned()),
            by: String::new(),
            at_unix_ms: 0,
            confirmation: Some(Confirmation {
                members: BTreeMap::new(),
                end: END,
                last_commit_unix_ms: None,
            }),
            is_frozen,
            promote_by: None,
            steps: BTreeMap::new(),
        });
    }

    fn demotes(&mut self, stage: DemotionStage) {
        self.state.site.demotion = Some(Demotion {
            id: RequestId("d".to_owned()),
            sequence: 1,
            by: String::new(),
            at_unix_ms: 0,
            to: source(),
            is_switchover: true,
            stage,
        });
    }

    fn ask<T>(
        &self,
        now: BootTime,
        postgres: &PostgresStatus,
        ask: impl FnOnce(&MemberView) -> T,
    ) -> T {
        let set = ProcessSet {
            is_empty: !postgres.is_running(),
            guard_responds: true,
            ..ProcessSet::default()
        };
        let holder = Holder {
            epoch: EPOCH,
            valid_until: now.after(Duration::from_secs(3)),
            renewed_at: now,
            has_lapsed: false,
        };
        let (reports, health) = (&self.reports, Health::default());
        with_view(
            &self.state,
            postgres,
            None,
            false,
            reports,
            &health,
            |view| {
                ask(&MemberView {
                    now,
                    me: &self.me,
                    durable: &self.durable,
                    major: 15,
                    set: &set,
                    holder: &holder,
                    busy: self.busy.as_ref(),
                    source_conflict: self.conflict,
                    ..view.clone()
                })
            },
        )
    }

    fn acts(&self, postgres: &PostgresStatus) -> Action {
        self.ask(NOW, postgres, decide_member).action
    }

    fn acts_later(&self, postgres: &PostgresStatus) -> Action {
        self.ask(NOW.after(CHECK_INTERVAL), postgres, decide_member)
            .action
    }

    fn remedy(&self) -> Option<String> {
        let result = self.ask(NOW, &detached(), check)?;
        Some(result.problem()?.remedy.clone())
    }
}

fn source() -> RemotePrimary {
    "db1:5432".parse().expect("valid address")
}

fn running(edit: impl FnOnce(&mut Standby)) -> PostgresStatus {
    let mut status = standby(200);
    if let PostgresStatus::Standby(own) = &mut status {
        edit(own);
    }
    status
}

fn detached() -> PostgresStatus {
    running(|own| own.receiver = None)
}

fn upstream(member: &str, epoch: Epoch) -> Follows {
    let member = name(member);
    Follows { member, epoch }
}

fn following(member: &str, epoch: Epoch) -> PostgresStatus {
    running(|own| own.follows = Some(upstream(member, epoch)))
}

fn stopped(was_in_recovery: bool) -> PostgresStatus {
    PostgresStatus::Stopped(Stopped {
        restartable: None,
        clean: true,
        was_in_recovery,
        checkpoint_timeline: TimelineId(2),
        checkpoint: Lsn(190),
        min_recovery_end: Lsn::ZERO,
        min_recovery_timeline: None,
        has_signal: true,
    })
}

fn diverged(fork: Option<u64>, copy: CopyState) -> ConflictKind {
    ConflictKind::Diverged(Divergence {
        end: END,
        fork: fork.map(Lsn),
        found_at_index: 50,
        copy,
    })
}

fn attach(to: &str, epoch: Epoch, from: WalFrom) -> Action {
    let to = name(to);
    Action::Attach { to, epoch, from }
}

fn rewind(from: &str) -> Action {
    let (from, epoch) = (name(from), EPOCH);
    Action::Rewind { from, epoch }
}

fn clone(from: &str) -> Action {
    Action::Clone {
        from: name(from),
        epoch: EPOCH,
        request: None,
        in_place: None,
    }
}

fn release() -> Action {
    Action::Submit(Box::new(Command::Release {
        epoch: EPOCH,
        member: name("a"),
        why: Cause::DemoteCluster,
    }))
}

#[test]
fn planned_demotion_stops_releases_and_seals_the_primary() {
    let (mut a, serves) = (
        Member::active("a"),
        PostgresStatus::Primary(primary(Vec::new())),
    );
    a.demotes(DemotionStage::Preparing);
    assert_eq!(a.acts(&serves), Action::Idle);
    a.demotes(DemotionStage::Stopping);
    assert_eq!(a.acts(&serves), Action::StopForDemotion { epoch: EPOCH });
    assert_eq!(a.acts(&stopped(false)), release());
    a.state.latest_epoch.as_mut().expect("an epoch").phase = Phase::Released;
    let target = EPOCH.next();
    assert_eq!(a.acts(&stopped(false)), Action::Promise { epoch: target });
    a.durable.min_epoch = target;
    assert_eq!(a.acts(&stopped(false)), Action::ReadEndOfWal { target });
}

#[test]
fn superseded_primary_is_killed_even_during_a_clean_shutdown() {
    let (mut a, serves) = (
        Member::active("a"),
        PostgresStatus::Primary(primary(Vec::new())),
    );
    a.state.settings.standby_cluster = Some(source());
    a.state.site.pairing = Some(Pairing {
        id: String::new(),
        side: Side::First,
        slot: "other".to_owned(),
        other_name: "other".parse().expect("valid name"),
        other_key: String::new(),
        other_peers: Vec::new(),
        other_postgres: source(),
        other_networks: Vec::new(),
        other_cas: Vec::new(),
        tracking: None,
    });
    assert_eq!(a.acts(&serves), Action::StopForDemotion { epoch: EPOCH });
    a.busy = Some(LongOperation {
        detail: String::new(),
        with: "stop".to_owned(),
        for_ms: 1,
        bytes: None,
    });
    assert_eq!(a.acts(&serves), Action::Idle);
    a.state.site.term.active = Side::Second;
    std::assert_matches!(a.acts(&serves), Action::Fence { .. });
}

#[test]
fn unused_grant_is_released_in_a_passive_site() {
    let mut a = Member::active("a");
    a.state.settings.standby_cluster = Some(source());
    (a.durable.used, a.durable.promoted) = (Epoch::NONE, Epoch::NONE);
    assert_eq!(a.acts(&detached()), Action::MarkUsed { epoch: EPOCH });
    a.durable.used = EPOCH;
    std::assert_matches!(a.acts(&detached()), Action::Fence { .. });
    assert_eq!(a.acts(&stopped(true)), release());
}

#[test]
fn frozen_site_seals_then_follows_and_seals_again() {
    let (mut b, epoch) = (Member::passive("b", "a"), EPOCH.next());
    b.confirms(true);
    assert_eq!(b.acts(&following("a", EPOCH)), Action::Promise { epoch });
    b.durable.min_epoch = epoch;
    assert_eq!(b.acts(&following("a", EPOCH)), Action::Detach { epoch });
    assert_eq!(b.acts(&detached()), Action::Idle);
    b.state.site.handoff = None;
    assert_eq!(b.acts(&detached()), attach("a", epoch, WalFrom::Primary));
    assert_eq!(b.acts(&following("a", epoch)), Action::Idle);
    b.state.settings.standby_cluster = None;
    assert_eq!(b.acts(&following("a", epoch)), Action::Detach { epoch });
}

#[test]
fn confirmed_handoff_overwrites_nothing_and_replays_the_archive() {
    let mut a = Member::passive("a", "a");
    a.confirms(false);
    let cut_off = running(|own| {
        (own.follows, own.receiver) = (Some(upstream(REMOTE, EPOCH)), None);
        (own.unattached_for_ms, own.archive_silent_for_ms) = (Some(1), Some(1));
    });
    assert_eq!(a.acts(&cut_off), attach(REMOTE, EPOCH, WalFrom::Archive));
    assert_eq!(a.acts(&PostgresStatus::Empty), Action::Idle);
    let began = Member::passive("a", "a").state;
    assert!(
        a.ask(BootTime::default(), &cut_off, |view| cancellation(
            view,
            &began,
            &clone(REMOTE)
        ))
        .is_some()
    );
    a.finds(diverged(Some(150), CopyState::Kept));
    assert_eq!(a.acts(&detached()), Action::Idle);
    assert_eq!(a.acts(&stopped(true)), Action::StartSealed);
}

#[test]
fn different_or_lagging_source_is_refused_and_checked_again() {
    for kind in [FOREIGN, ConflictKind::Behind] {
        let mut a = Member::passive("a", "a");
        a.finds(kind);
        assert_eq!(a.acts(&detached()), Action::Idle);
        assert_eq!(a.acts(&PostgresStatus::Empty), Action::Idle);
        assert_eq!(a.acts(&stopped(true)), Action::StartSealed);
        assert!(
            a.remedy()
                .is_some_and(|remedy| remedy.contains("standby_cluster"))
        );
        assert_eq!(
            a.acts_later(&detached()),
            attach(REMOTE, EPOCH, WalFrom::Primary)
        );
    }
}

#[test]
fn reinit_from_a_refused_source_fails() {
    let mut b = Member::passive("b", "b");
    b.state = formed(Mode::Sync);
    b.state.settings.standby_cluster = Some(source());
    b.state.standby_leader = Some(name("b"));
    let kind = RequestKind::Reinit {
        member: name("b"),
        force: false,
        from_backup: false,
        from_primary: false,
    };
    let (id, by) = (RequestId("r".to_owned()), String::new());
    must_apply(&mut b.state, Command::Ask { id, kind, by });
    std::assert_matches!(b.acts(&detached()), Action::Clone { .. });
    b.finds(FOREIGN);
    let action = b.acts(&detached());
    std::assert_matches!(&action, Action::Submit(end) if matches!(**end, Command::End { .. }));
}

#[test]
fn standby_leader_keeps_a_copy_then_rewinds_or_clones() {
    let mut b = Member::passive("b", "b");
    b.finds(diverged(Some(150), CopyState::Missing));
    assert_eq!(b.acts(&detached()), Action::KeepDiverged);
    assert_eq!(b.acts(&stopped(true)), Action::KeepDiverged);
    b.finds(diverged(Some(150), CopyState::Kept));
    assert_eq!(b.acts(&stopped(true)), rewind(REMOTE));
    b.finds(diverged(None, CopyState::Kept));
    assert_eq!(b.acts(&stopped(true)), clone(REMOTE));
}

#[test]
fn other_members_wait_for_the_standby_leader_and_copy_what_it_has_not_kept() {
    for (me, copied, first) in [
        ("a", Some(200), Action::KeepDiverged),
        ("c", Some(200), Action::StopDiverged),
        ("c", Some(199), Action::KeepDiverged),
        ("c", None, Action::KeepDiverged),
    ] {
        let mut member = Member::passive(me, "b");
        member.finds(diverged(Some(150), CopyState::Missing));
        assert_eq!(member.acts(&detached()), Action::Idle);
        assert_eq!(member.acts(&stopped(true)), Action::Idle);
        let mut leader = report("b", 1, following(REMOTE, EPOCH));
        let copy = |lsn| DivergedCopy {
            path: String::new(),
            index: 1,
            at_unix_ms: 0,
            end: Some(WalEnd {
                lsn: Lsn(lsn),
                ..END
            }),
        };
        leader.health.sites.diverged_copies.extend(copied.map(copy));
        let seen = ReceivedReport::new(leader, Duration::ZERO);
        member.reports.insert(name("b"), seen);
        assert_eq!(member.acts(&detached()), first, "{me}, {copied:?}");
        member.finds(diverged(Some(150), CopyState::Kept));
        assert_eq!(member.acts(&stopped(true)), rewind("b"));
    }
}

#[test]
fn without_space_only_a_later_discard_allows_the_rewind() {
    let mut a = Member::passive("a", "a");
    let shortage = InsufficientSpace {
        needs_bytes: 2,
        has_bytes: 1,
        even_in_place: false,
    };
    a.finds(diverged(Some(150), CopyState::NoSpace(shortage)));
    a.state.site.discarded_before = 50;
    assert_eq!(a.acts(&detached()), Action::Idle);
    assert_eq!(a.acts(&stopped(true)), Action::Idle);
    assert_eq!(a.acts_later(&detached()), Action::KeepDiverged);
    assert!(
        a.remedy()
            .is_some_and(|remedy| remedy.contains("clusterctl site discard"))
    );
    a.state.site.discarded_before = 51;
    assert_eq!(a.acts(&stopped(true)), rewind(REMOTE));
    assert_eq!(a.remedy(), None);
}

#[test]
fn interrupted_work_in_a_standby_cluster_is_cloned_again() {
    let mut b = Member::passive("b", "a");
    b.durable.marker = Some(Marker::Clone);
    assert_eq!(b.acts(&stopped(true)), clone("a"));
    b.state.standby_leader = Some(name("b"));
    assert_eq!(b.acts(&stopped(true)), clone(REMOTE));
    b.finds(FOREIGN);
    assert_eq!(b.acts(&stopped(true)), Action::Idle);
}
