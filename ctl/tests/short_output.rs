//! The default output is short, narrow and free of the protocol's words.

use cluster_proto::v1;
use clusterctl::features::history::list;
use clusterctl::output::{Align, Paint, WIDTH, table};

fn assert_fits(text: &str) {
    let mut widths = text.lines().map(console::measure_text_width);
    assert!(widths.all(|width| width <= WIDTH), "{text}");
}

/// Each event is `KIND REASON`.
fn entries(events: &[&str]) -> v1::History {
    let entry = |event: &&str| {
        let (what, reason) = event.split_once(' ').expect("a kind and a reason");
        v1::HistoryEntry {
            what: what.to_owned(),
            reason: reason.to_owned(),
            member: "db2".to_owned(),
            ..Default::default()
        }
    };
    v1::History {
        entries: events.iter().map(entry).collect(),
    }
}

#[test]
fn any_table_fits_and_loses_nothing() {
    for cell in [
        "x".repeat(300),
        "xx ".repeat(90),
        "象x".repeat(70),
        "x\u{1b}".repeat(40),
    ] {
        for count in [1, 3, 12] {
            let (columns, row) = (
                vec![("Name", Align::Left); count],
                vec![cell.clone(); count],
            );
            let text = table("Title", &columns, &[row], Paint::plain());
            assert_fits(&text);
            assert_eq!(text.matches('x').count(), count * cell.matches('x').count());
        }
    }
}

#[test]
fn history_says_why_the_primary_changed() {
    let mut all = entries(&[
        "revoked primary-silent",
        "released lease-expired",
        "granted primary-silent",
        "activated rule 3: 1 of [db3]",
        "rule-proposed rule 4: 0 of []",
        "rule-activated rule 4: 0 of []",
        "problem-started db1 is unreachable.",
        "problem-ended db1 is back.",
        "settings k 1 -> 2, by ann",
        "upgrade PostgreSQL 15 to 17: undone",
        "request reload by ann",
    ]);
    all.entries[3].change = Some(v1::PrimaryChange {
        kind: "failover".to_owned(),
        cause: "primary-silent".to_owned(),
        from: Some("db1".to_owned()),
        ..Default::default()
    });
    let text = list::render_short(&all, 0, 0, Paint::plain());
    assert_fits(&text);
    for shown in [
        "db2 replaced db1: the primary stopped responding",
        "data loss: unknown",
        "sync-lost",
        "db1 is unreachable.",
        "db1 is back.",
        "sync_standbys 1 -> 2",
        "7 of 11 entries",
    ] {
        assert!(text.contains(shown), "{shown}: {text}");
    }
    for hidden in ["epoch", "grant", "rule", "reload"] {
        assert!(!text.to_lowercase().contains(hidden), "{hidden}: {text}");
    }
    let last = list::render_short(&all, 1, 0, Paint::plain());
    assert!(
        last.contains("upgrade-undone") && !last.contains("settings"),
        "{last}"
    );
}

#[test]
fn history_keeps_every_failure_but_only_the_latest_routine_successes() {
    let all = entries(&["backup-completed one", "backup-failed why"].repeat(9));
    let text = list::render_short(&all, 0, 0, Paint::plain());
    assert_eq!(text.matches("backup-completed").count(), 3);
    assert_eq!(text.matches("backup-failed").count(), 9);
}

#[test]
fn history_since_a_time_is_read_in_the_light_of_earlier_entries() {
    let mut all = entries(&[
        "activated rule 3: 1 of [db3]",
        "backup-failed why",
        "rule-activated rule 4: 0 of []",
        "member-lost has not responded for 30.1 s",
    ]);
    for (entry, time) in all.entries.iter_mut().zip(1..) {
        entry.at_unix_ms = time;
    }
    let text = list::render_short(&all, 0, 3, Paint::plain());
    assert!(
        text.contains("sync-lost") && text.contains("member-lost"),
        "{text}"
    );
    assert!(
        !text.contains("backup-failed") && !text.contains("entries"),
        "{text}"
    );
}
