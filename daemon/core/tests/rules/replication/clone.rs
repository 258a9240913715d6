//! Cloning: choice of source, cancellation and disk space. A clone that does not fit next to the
//! old copy waits. The old copy is removed first only if that is allowed and enough good copies
//! exist elsewhere.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_core::base::lease::{BootTime, Holder};
use cluster_core::base::postgres::Follows;
use cluster_core::cluster::cancel::Cancellation;
use cluster_core::cluster::view::{DurableState, InsufficientSpace, ProcessSet};
use cluster_core::features::planned_work::commands::MaintenanceSpec;
use cluster_core::{
    Action, ClusterState, Command, Epoch, Health, Incarnation, MemberName, MemberVerdict,
    MemberView, PostgresStatus, ReceivedReport, RequestId, RequestKind, RequestOutcome,
    cancellation, decide_member,
};

use crate::cluster::{activate, must_apply, name, propose, rule, serving};
use crate::failover::decisions::{Fixture, report, standby};

const TOO_LITTLE_SPACE: InsufficientSpace = InsufficientSpace {
    needs_bytes: 2000,
    has_bytes: 1000,
    even_in_place: false,
};

/// Returns a cluster in which only c is synchronous, so b's data is not needed.
pub fn without_b() -> ClusterState {
    let mut state = serving();
    assert!(propose(&mut state, rule(2, 1, 1, &["c"])).is_ok());
    assert!(activate(&mut state, 2, 120, &["c"]).is_ok());
    state
}

/// Returns reports in which a is the primary and c may be streaming from it.
fn reports(c_streams: bool) -> BTreeMap<MemberName, ReceivedReport> {
    let mut all = Fixture::new().reports;
    let mut postgres = standby(200);
    if let PostgresStatus::Standby(standby) = &mut postgres {
        standby.follows = c_streams.then(|| Follows {
            member: name("a"),
            epoch: Epoch(1),
        });
    }
    let report = report("c", 2, postgres);
    let age = Duration::ZERO;
    all.insert(name("c"), ReceivedReport::new(report, age));
    all
}

/// Returns the verdict of member b, whose data only a clone can fix.
fn decide(
    state: &ClusterState,
    space: Option<&InsufficientSpace>,
    in_place: bool,
    c_streams: bool,
) -> MemberVerdict {
    let postgres = PostgresStatus::Unusable {
        why: "its control file cannot be read".to_owned(),
        clone_would_cure: true,
    };
    member_b(state, &postgres, space, in_place, &reports(c_streams))
}

/// Returns the verdict of member b, which has not sealed and holds no lease.
pub fn member_b(
    state: &ClusterState,
    postgres: &PostgresStatus,
    space: Option<&InsufficientSpace>,
    in_place: bool,
    reports: &BTreeMap<MemberName, ReceivedReport>,
) -> MemberVerdict {
    member_b_with_health(
        state,
        postgres,
        space,
        in_place,
        reports,
        &Health::default(),
    )
}

/// Like [`member_b`], with a given health report.
pub fn member_b_with_health(
    state: &ClusterState,
    postgres: &PostgresStatus,
    space: Option<&InsufficientSpace>,
    in_place: bool,
    reports: &BTreeMap<MemberName, ReceivedReport>,
    health: &Health,
) -> MemberVerdict {
    with_view(
        state,
        postgres,
        space,
        in_place,
        reports,
        health,
        decide_member,
    )
}

/// Calls `ask` with the view of member `b`.
pub fn with_view<T>(
    state: &ClusterState,
    postgres: &PostgresStatus,
    space: Option<&InsufficientSpace>,
    in_place: bool,
    reports: &BTreeMap<MemberName, ReceivedReport>,
    health: &Health,
    ask: impl FnOnce(&MemberView) -> T,
) -> T {
    let me: MemberName = name("b");
    let durable = DurableState {
        incarnation: Some(Incarnation(1)),
        min_epoch: state.epoch().min(Epoch(1)),
        line: Some(Epoch(1)),
        ..DurableState::default()
    };
    let set = ProcessSet {
        guard_responds: true,
        is_empty: !matches!(postgres, PostgresStatus::Standby(_)),
        ..ProcessSet::default()
    };
    ask(&MemberView {
        now: BootTime::default(),
        me: &me,
        is_witness: false,
        state,
        state_is_current: true,
        times: state.settings.times(),
        durable: &durable,
        postgres,
        system_identifier: Some(1),
        major: 15,
        set: &set,
        holder: &Holder::default(),
        health,
        busy: None,
        seal: None,
        is_prepared: false,
        drained: None,
        done_request: None,
        undisturbed_for: std::time::Duration::MAX,
        cannot_read_wal: false,
        needs_rewind: false,
        rewind_impossible: false,
        source_conflict: None,
        configured_upstream: None,
        high_water: None,
        abandoned_epoch: None,
        releasing: None,
        insufficient_space: space,
        managed_fork: None,
        failed_clone_source: None,
        failed_upstream: None,
        clones_in_place: in_place,
        reports,
    })
}

fn in_place(verdict: &MemberVerdict) -> Option<u64> {
    match &verdict.action {
        Action::Clone { in_place, .. } => *in_place,
        other => panic!("{other:?}"),
    }
}

fn assert_waits_for_space(verdict: &MemberVerdict, expected: &str) {
    assert_eq!(
        (&verdict.action, verdict.reason.code()),
        (&Action::Idle, "no-room")
    );
    let text = verdict.reason.to_string();
    assert!(text.contains("2000 bytes needed, 1000 available"), "{text}");
    assert!(text.contains(expected), "{text}");
}

#[test]
fn clone_keeps_old_data_directory_by_default() {
    let state = without_b();
    assert_eq!(in_place(&decide(&state, None, true, true)), None);
}

#[test]
fn clone_waits_for_disk_space_and_reports_shortfall() {
    assert_waits_for_space(
        &decide(&without_b(), Some(&TOO_LITTLE_SPACE), false, true),
        "clone_in_place is off",
    );
}

#[test]
fn clones_in_place_when_allowed_and_others_have_good_copies() {
    let verdict = decide(&without_b(), Some(&TOO_LITTLE_SPACE), true, true);
    assert_eq!(in_place(&verdict), Some(2000));
    assert_eq!(verdict.reason.code(), "clone-in-place");
}

#[test]
fn the_last_good_copies_are_never_removed_first() {
    let state = without_b();
    assert_waits_for_space(
        &decide(&state, Some(&TOO_LITTLE_SPACE), true, false),
        "only one copy would remain",
    );
    // Sync quorum 1 includes b, which may be the only standby that acknowledged a commit.
    let verdict = decide(&serving(), Some(&TOO_LITTLE_SPACE), true, true);
    assert_eq!(
        (verdict.action, verdict.reason.code()),
        (Action::Idle, "leaving-quorum")
    );
    let hopeless = InsufficientSpace {
        even_in_place: true,
        ..TOO_LITTLE_SPACE
    };
    assert_waits_for_space(
        &decide(&state, Some(&hopeless), true, true),
        "would not fit even without",
    );
}

/// Returns reports in which c streams, with its `clonefrom` tag and the epoch of the primary's last
/// checkpoint as given.
fn with_donor(clonefrom: bool, checkpointed: Epoch) -> BTreeMap<MemberName, ReceivedReport> {
    let mut all = reports(true);
    if let Some(seen) = all.get_mut(&name("c")) {
        seen.report_mut().tags.clonefrom = clonefrom;
    }
    if let Some(seen) = all.get_mut(&name("a")) {
        seen.report_mut().checkpointed = checkpointed;
    }
    all
}

fn cloned_from(verdict: &MemberVerdict) -> &str {
    match &verdict.action {
        Action::Clone { from, .. } => from.as_str(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn tagged_standby_is_preferred_as_clone_source() {
    let broken = PostgresStatus::Unusable {
        why: "its control file cannot be read".to_owned(),
        clone_would_cure: true,
    };
    let ask = |state: &ClusterState, space, reports: &BTreeMap<MemberName, ReceivedReport>| {
        member_b(state, &broken, space, true, reports)
    };
    let state = without_b();
    let good = with_donor(true, Epoch(1));
    assert_eq!(cloned_from(&ask(&state, None, &good)), "c");
    // An in-place clone copies only from the primary.
    assert_eq!(
        cloned_from(&ask(&state, Some(&TOO_LITTLE_SPACE), &good)),
        "a"
    );
    let mut unreachable_donor = with_donor(true, Epoch(1));
    if let Some(seen) = unreachable_donor.get_mut(&name("c")) {
        seen.age = Duration::from_secs(5);
    }
    let mut elsewhere = reports(false);
    elsewhere.insert(name("a"), good[&name("a")].clone());
    if let Some(seen) = elsewhere.get_mut(&name("c")) {
        seen.report_mut().tags.clonefrom = true;
    }
    for (reports, why) in [
        (with_donor(false, Epoch(1)), "no tag"),
        (with_donor(true, Epoch::NONE), "no checkpoint of this epoch"),
        (unreachable_donor, "unreachable"),
        (elsewhere, "does not stream"),
    ] {
        assert_eq!(cloned_from(&ask(&state, None, &reports)), "a", "{why}");
    }
    let mut maintained = without_b();
    let spec = MaintenanceSpec {
        member: name("c"),
        until_unix_ms: 1,
        until: String::new(),
        force: true,
        by: "root@db1".to_owned(),
    };
    must_apply(&mut maintained, Command::BeginMaintenance(Box::new(spec)));
    assert_eq!(cloned_from(&ask(&maintained, None, &good)), "a");
}

/// Requests a reinit of b.
fn request_reinit(state: &mut ClusterState, id: &str, from_primary: bool, force: bool) {
    let kind = RequestKind::Reinit {
        member: name("b"),
        from_backup: false,
        from_primary,
        force,
    };
    let (id, by) = (RequestId(id.to_owned()), "root@db1".to_owned());
    must_apply(state, Command::Ask { id, kind, by });
}

/// Why an action of member b, chosen in epoch 1, ends in `state`.
pub fn cancelled(state: &ClusterState, action: &Action) -> Option<Cancellation> {
    with_view(
        state,
        &standby(200),
        None,
        false,
        &reports(true),
        &Health::default(),
        |view| cancellation(view, &serving(), action),
    )
}

fn copy_of_b(state: &ClusterState) -> Action {
    let reports = with_donor(true, Epoch(1));
    member_b(state, &standby(200), None, true, &reports).action
}

#[test]
fn clone_uses_primary_as_source_when_requested() {
    for (from_primary, wanted) in [(false, "c"), (true, "a")] {
        let mut state = without_b();
        request_reinit(&mut state, "r", from_primary, false);
        match copy_of_b(&state) {
            Action::Clone { from, .. } => assert_eq!(from, name(wanted)),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn running_clone_aborts_when_cancelled_or_superseded() {
    let mut state = without_b();
    request_reinit(&mut state, "first", false, false);
    let first = copy_of_b(&state);
    assert_eq!(cancelled(&state, &first), None);
    request_reinit(&mut state, "second", true, true);
    assert!(cancelled(&state, &first).is_some());
    let open: Vec<RequestId> = state
        .open_requests()
        .iter()
        .map(|request| request.id.clone())
        .collect();
    assert_eq!(
        open,
        [RequestId("second".to_owned())],
        "only the new request is open"
    );
    let second = copy_of_b(&state);
    assert_eq!(cancelled(&state, &second), None);
    // An automatic clone is cancelled too, unless it is in place.
    let automatic = |in_place| Action::Clone {
        from: name("a"),
        epoch: Epoch(1),
        request: None,
        in_place,
    };
    let why = cancelled(&state, &automatic(None)).expect("the clone is cancelled");
    assert_eq!(why, Cancellation::Superseded);
    assert_eq!(cancelled(&state, &automatic(Some(1))), None);
    let (id, why) = (
        RequestId("second".to_owned()),
        "cancelled by operator".to_owned(),
    );
    let outcome = RequestOutcome::Failed { why };
    must_apply(&mut state, Command::End { id, outcome });
    assert_eq!(cancelled(&state, &automatic(None)), None);
    assert!(cancelled(&state, &second).is_some());
}
