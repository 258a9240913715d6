//! The account of each way that a primary changes. The texts are those that the releases stored.

use cluster_core::features::drills::objectives::{ObjectiveStatus, objectives};
use cluster_core::features::history::entry::HistoryEntry;
use cluster_core::{Cause, ChangeKind, ClusterState, Epoch, Estimate, PrimaryChange, Progress};

use crate::typed_events::assert_facts_survive;

/// Each event is `KIND MEMBER REASON`. Its position is its index and its time in seconds.
fn state(events: &str) -> ClusterState {
    let entry = |(event, index): (&str, u64)| {
        let mut words = event.splitn(3, ' ');
        let mut next = || words.next().unwrap_or_default().to_owned();
        HistoryEntry {
            index,
            at_unix_ms: index * 1000,
            epoch: Epoch(1),
            what: next().into(),
            member: next().parse().ok(),
            reason: next(),
            timeline: None,
            lsn: None,
            by: None,
            outage_ms: None,
            detail: None,
        }
    };
    ClusterState {
        history: events.split('|').zip(0..).map(entry).collect(),
        ..ClusterState::default()
    }
}

fn only(events: &str) -> PrimaryChange {
    let mut changes = state(events).primary_changes();
    assert_facts_survive(&state(events));
    assert_eq!(changes.len(), 1, "{events}: {changes:?}");
    changes.remove(0)
}

#[test]
fn a_failure_is_unplanned_however_its_epoch_ends() {
    for cause in [
        "primary-silent",
        "lease-expired",
        "replication-lost",
        "promotion-stalled",
        "postgres-crashed",
        "postgres-stopped",
        "postgres-wedged",
        "the WAL volume does not work",
        "a-later-code",
    ] {
        let (revoked, released) = (format!("revoked a {cause}"), format!("released a {cause}"));
        for end in [format!("{revoked}|{released}"), revoked, released] {
            for (to, kind) in [
                ("b", ChangeKind::Failover),
                ("a", ChangeKind::UnplannedRestart),
            ] {
                let change = only(&format!("{end}|granted {to} {cause}|activated {to}"));
                assert_eq!((change.kind, change.failure_index), (kind, Some(0)));
                assert_eq!(serde_json::json!(change.cause), cause);
                assert_eq!(change.loss, Estimate::Measured(0));
            }
        }
    }
}

#[test]
fn a_deliberate_change_reports_no_failure() {
    for (cause, kind, loss) in [
        ("switchover", ChangeKind::Switchover, Some(0)),
        ("restart", ChangeKind::Restart, Some(0)),
        ("failover", ChangeKind::Failover, Some(0)),
        ("restore", ChangeKind::Restore, None),
        ("demote-cluster", ChangeKind::Restart, None),
    ] {
        let events = format!("revoked a {cause}|released a fenced|granted b {cause}|activated b");
        let change = only(&events);
        assert_eq!((change.kind, change.failure_index), (kind, None));
        assert_eq!(change.loss.ms(), loss, "{cause}");
    }
}

#[test]
fn several_epochs_are_one_outage_and_a_failed_switchover_is_a_failover() {
    let rest = "revoked b promotion-stalled|granted c promotion-stalled|activated c";
    for (first, cause, failure) in [
        ("primary-silent", Cause::PrimarySilent, 0),
        ("switchover", Cause::PromotionStalled, 2),
    ] {
        let change = only(&format!("revoked a {first}|granted b {first}|{rest}"));
        assert!(change.describe().ends_with("c replaced a"));
        assert_eq!((change.kind, change.cause), (ChangeKind::Failover, cause));
        assert_eq!(change.failure_index, Some(failure));
        assert_eq!(change.outage, Estimate::AtLeast(4000));
    }
}

#[test]
fn the_loss_is_read_as_it_is_written() {
    let recent = "commits that a acknowledged in the last 3.4 s";
    let unbounded = "commits that a acknowledged since its last report";
    for (events, loss) in [
        (
            format!("granted b x; may be lost: {recent}"),
            Estimate::AtMost(3400),
        ),
        (
            format!("granted b x; may be lost: {unbounded}"),
            Estimate::Unknown,
        ),
        ("restore-turned|granted b x".to_owned(), Estimate::Unknown),
    ] {
        assert_eq!(
            only(&format!("revoked a x|{events}|activated b")).loss,
            loss
        );
    }
}

#[test]
fn a_change_of_the_sites_role_is_one_completed_change() {
    let stop = "released a demote-cluster|standby-leader a";
    for (events, kind) in [
        (stop, ChangeKind::Demotion),
        (
            &format!("site-demotion|{stop}|site-demoted"),
            ChangeKind::Demotion,
        ),
        (
            "site-superseded|revoked a primary-silent",
            ChangeKind::Demotion,
        ),
        (
            "granted a promote-cluster|activated a",
            ChangeKind::Promotion,
        ),
        (
            "site-promotion|granted a promote-cluster|activated a",
            ChangeKind::Promotion,
        ),
    ] {
        let change = only(events);
        assert_eq!(
            (change.kind, change.progress, change.failure_index),
            (kind, Progress::Completed, None)
        );
    }
}

#[test]
fn an_outage_in_progress_breaches_the_objective_once_it_is_too_long() {
    let mut state = state("released a postgres-crashed");
    state.settings.recovery.rto_ms = Some(5000);
    let verdict = |now| objectives(&state, None, None, now)[0].verdict;
    assert_eq!(verdict(5000), ObjectiveStatus::NotMeasured);
    assert_eq!(verdict(5001), ObjectiveStatus::Breached);
}

#[test]
fn an_undo_does_not_read_as_what_it_undoes() {
    for (cause, event, title) in [
        (
            "upgrade",
            "upgrade a PostgreSQL 15 to 17: starting",
            "upgrade",
        ),
        (
            "upgrade",
            "upgrade a PostgreSQL 15 to 17: reverting (why)",
            "upgrade-undo",
        ),
        ("restore", "restore-undone a reverted", "restore-undo"),
    ] {
        let change = only(&format!(
            "revoked a {cause}|{event}|granted a {cause}|activated a"
        ));
        assert_eq!(change.kind.to_string(), cause);
        assert_eq!(change.title(), title);
        assert_eq!(change.describe().contains("undone"), title != cause);
    }
}
