//! A standby that needs WAL which the primary no longer keeps.

use std::collections::BTreeMap;

use cluster_core::base::postgres::{Follows, Receiver, Standby};
use cluster_core::{
    Action, ClusterState, Epoch, Health, Lsn, MemberName, MemberVerdict, PostgresStatus,
    ReceivedReport, WalFrom,
};

use super::clone::{member_b_with_health, without_b};
use crate::cluster::{name, serving};
use crate::failover::decisions::{Fixture, primary, report, standby};

/// Returns the verdict of b, which follows a, ends at 0/96 and cannot stream. `oldest` is the start
/// of the WAL that a keeps.
fn decide(
    state: &ClusterState,
    oldest: Option<u64>,
    change: impl Fn(&mut Standby),
) -> MemberVerdict {
    decide_with_health(&Health::default(), state, oldest, change)
}

fn decide_with_health(
    health: &Health,
    state: &ClusterState,
    oldest: Option<u64>,
    change: impl Fn(&mut Standby),
) -> MemberVerdict {
    let mut own = standby(150);
    if let PostgresStatus::Standby(own) = &mut own {
        own.receiver = None;
        own.at_end_of_wal = false;
        own.is_out_of_wal = true;
        own.unattached_for_ms = Some(11_000);
        own.follows = Some(Follows {
            member: name("a"),
            epoch: Epoch(1),
        });
        change(own);
    }
    let mut reports: BTreeMap<MemberName, ReceivedReport> = Fixture::new().reports;
    let mut serving = primary(Vec::new());
    serving.oldest_wal = oldest.map(Lsn);
    if let Some(seen) = reports.get_mut(&name("a")) {
        *seen.report_mut() = report("a", 1, PostgresStatus::Primary(serving));
    }
    member_b_with_health(state, &own, None, false, &reports, health)
}

fn is_cloned(verdict: &MemberVerdict) -> bool {
    matches!(verdict.action, Action::Clone { .. })
}

fn reading_the_repository() -> Health {
    let mut health = Health::default();
    health.backups.reads_repository = true;
    health
}

#[test]
fn wal_gap_is_fixed_by_reclone_and_reported() {
    let verdict = decide(&without_b(), Some(160), |_| ());
    assert!(is_cloned(&verdict), "{verdict:?}");
    assert!(
        verdict
            .reason
            .to_string()
            .contains("oldest WAL starts at 0/A0"),
        "{}",
        verdict.reason
    );
}

#[test]
fn no_reclone_while_standby_may_still_catch_up() {
    let state = without_b();
    assert!(
        !is_cloned(&decide(&state, Some(150), |_| ())),
        "the primary still has the WAL"
    );
    assert!(
        !is_cloned(&decide(&state, None, |_| ())),
        "the primary's oldest WAL is unknown"
    );
    let young = decide(&state, Some(160), |status| {
        status.unattached_for_ms = Some(9_000)
    });
    assert!(!is_cloned(&young), "the timeout has not expired");
    let replays = decide(&state, Some(160), |status| status.is_out_of_wal = false);
    assert!(!is_cloned(&replays), "replay is still progressing");
    let has_more = decide(&state, Some(160), |status| status.received = Some(Lsn(170)));
    assert!(!is_cloned(&has_more), "the standby has received more WAL");
}

#[test]
fn standby_needed_by_sync_quorum_is_not_recloned() {
    let state = serving();
    let counts_on_b = |quorum: &cluster_core::SyncQuorum| quorum.set.contains_key(&name("b"));
    assert!(state.live_quorums.iter().any(counts_on_b));
    assert!(!is_cloned(&decide(&state, Some(160), |_| ())));
}

/// For an `Attach` action, returns whether it also reads from the archive.
fn asks_archive(verdict: &MemberVerdict) -> Option<bool> {
    match verdict.action {
        Action::Attach { from, .. } => Some(from == WalFrom::Both),
        _ => None,
    }
}

#[test]
fn reclones_only_after_archive_is_exhausted() {
    let (with_archive, state) = (reading_the_repository(), without_b());
    let ask = |silent_for: Option<u64>| {
        let change = |status: &mut Standby| status.archive_silent_for_ms = silent_for;
        decide_with_health(&with_archive, &state, Some(160), change)
    };
    let verdict = ask(None);
    assert_eq!(asks_archive(&verdict), Some(true), "{verdict:?}");
    assert_eq!(verdict.reason.code(), "asks-archive");
    let waits = ask(Some(59_000));
    assert_eq!(
        (&waits.action, waits.reason.code()),
        (&Action::Idle, "asks-archive")
    );
    assert!(is_cloned(&ask(Some(61_000))));
    // This also applies to a synchronous standby, because reading the archive discards nothing.
    let verdict = decide_with_health(&with_archive, &serving(), Some(160), |_| ());
    assert_eq!(asks_archive(&verdict), Some(true), "{verdict:?}");
}

#[test]
fn archive_is_not_used_once_standby_streams() {
    let streams = |silent_for: Option<u64>| {
        decide(&without_b(), Some(100), |status| {
            status.archive_silent_for_ms = silent_for;
            status.receiver = Some(Receiver {
                pid: 7,
                is_streaming: true,
                timeline: status.timeline,
                flushed: Lsn(150),
                latest_end: Lsn(150),
            });
        })
    };
    assert_eq!(asks_archive(&streams(Some(0))), Some(false));
    assert_eq!(streams(None).action, Action::Idle);
}

#[test]
fn archive_only_standby_is_never_recloned_for_wal_gap() {
    let with_archive = reading_the_repository();
    let mut tagged = without_b();
    let own = tagged.settings.members.entry(name("b")).or_default();
    own.tags.insert("nostream".to_owned(), "true".to_owned());
    let ask = |health: &Health, state: &ClusterState, is_archive_only: bool| {
        let verdict = decide_with_health(health, state, Some(160), |status| {
            status.is_archive_only = is_archive_only;
            status.unattached_for_ms = None;
            status.archive_silent_for_ms = is_archive_only.then_some(900_000);
        });
        let from = match verdict.action {
            Action::Attach { from, .. } => Some(from),
            Action::Idle => None,
            other => panic!("{other:?}"),
        };
        (from, verdict.reason.code())
    };
    let lives = "lives-on-archive";
    assert_eq!(
        ask(&with_archive, &tagged, false),
        (Some(WalFrom::Archive), lives)
    );
    assert_eq!(ask(&with_archive, &tagged, true), (None, lives));
    // The standby streams if it has no archive or the tag is removed.
    let streams = (Some(WalFrom::Primary), "follow");
    assert_eq!(ask(&Health::default(), &tagged, true), streams);
    assert_eq!(ask(&with_archive, &without_b(), true), streams);
    assert_eq!(tagged.sync_priority(&name("b")), 0);

    // Commits may still wait for the standby, so it streams until the leader removes it from the
    // sync quorum.
    let mut counted = serving();
    counted.settings = tagged.settings.clone();
    assert_eq!(ask(&with_archive, &counted, false).0, None);
}
