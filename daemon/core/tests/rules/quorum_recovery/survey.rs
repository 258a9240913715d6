//! The survey of surviving WAL before a recovery, a forced failover and the promotion of a site.

use cluster_core::features::quorum_recovery::survey::archive::{ArchiveContents, ArchiveState};
use cluster_core::features::quorum_recovery::survey::{Finding, Survey};
use cluster_core::features::sites::state::SiteReport;
use cluster_core::{ClusterState, Lsn, PostgresStatus};

use crate::cluster::name;
use crate::failover::decisions::Fixture;
use crate::quorum_recovery::{archive, five_voters, planned, report, reports, wal_end};

fn pair(state: &mut ClusterState) {
    let pairing = serde_json::json!({
        "id": "pair", "side": "first", "slot": "site", "other_name": "other", "other_key": "",
        "other_peers": [], "other_postgres": "db1:5432",
    });
    state.site.pairing = Some(serde_json::from_value(pairing).expect("a pairing"));
}

fn site(timeline: u32, lsn: u64) -> SiteReport {
    SiteReport {
        is_passive: true,
        end: Some(wal_end(timeline, lsn)),
        ..SiteReport::default()
    }
}

#[track_caller]
fn assert_objects(survey: &Survey, words: Option<&str>) {
    match (survey.objection(), words) {
        (Some(text), Some(words)) => assert!(text.contains(words), "{text}"),
        (found, words) => assert_eq!(found.as_deref(), words),
    }
}

/// b and c are standbys at these positions, and the primary is lost.
fn without_primary(b: u64, c: u64) -> Fixture {
    let mut fixture = Fixture::new();
    pair(&mut fixture.state);
    fixture.silent("a");
    for (member, lsn) in [("b", b), ("c", c)] {
        let PostgresStatus::Standby(standby) = &mut fixture.report(member).postgres else {
            panic!("{member} is not a standby");
        };
        (standby.replayed, standby.received) = (Lsn(lsn), Some(Lsn(lsn)));
        standby.receiver = None;
    }
    fixture
}

#[test]
fn a_recovery_objects_only_to_a_passive_site_beyond_the_survivors_and_the_archive() {
    let mut state = five_voters();
    pair(&mut state);
    let mut all = reports(&state, &["b"]);
    report(&mut all, "b").position = Some(wal_end(2, 200));
    report(&mut all, "b").archive = archive(2, 300);
    let plan = planned(&["a", "c", "d", "e"], &all);
    let mut promoted = site(4, 900);
    promoted.term.number += 1;
    for (other, words) in [
        (site(2, 300), None),
        (site(1, 900), None),
        (site(2, 301), Some("clusterctl handoff database")),
        // The lost majority had another primary.
        (site(3, 250), Some("0/FA on timeline 3")),
        (promoted, None),
    ] {
        assert_objects(&plan.survey(&all, Ok(&other)), words);
    }
    let unreachable = plan.survey(&all, Err("timed out".to_owned()));
    assert_objects(&unreachable, None);
    let line = unreachable.describe(&unreachable.sources[1]);
    assert!(line.ends_with("unknown (timed out)"), "{line}");
}

#[test]
fn a_forced_failover_objects_only_to_a_paired_site_beyond_every_member() {
    for (c, other, archived, words) in [
        (300, 300, archive(2, 300), None),
        (400, 400, archive(2, 400), None),
        (400, 500, archive(2, 300), Some("handoff database")),
        (300, 300, archive(2, 600), None),
        (300, 300, archive(9, 600), None),
        (300, 300, ArchiveState::Unreadable(String::new()), None),
    ] {
        let fixture = without_primary(300, c);
        let found = Finding::of_archive(&fixture.state, &archived, &ArchiveContents::default());
        let survey = fixture.with_view(&[], |view| {
            Survey::of_failover(view, &name("b"), Ok(&site(2, other)), found)
        });
        assert_objects(&survey, words);
        assert_eq!(survey.discards(&survey.sources[2]), c > 300);
        let lost = &survey.sources[0].finding;
        assert_eq!(*lost, Finding::Unknown("unreachable".to_owned()));
    }
    let running = Fixture::new().with_view(&[], |view| {
        let ahead = Finding::Ends(wal_end(2, 9000));
        Survey::of_failover(view, &name("b"), Err(String::new()), ahead)
    });
    assert_objects(&running, None);
}

#[test]
fn a_promotion_objects_to_a_gap_in_the_archive_and_to_a_stopped_site() {
    let mut fixture = without_primary(200, 300);
    fixture.state.settings.standby_cluster = Some("db1:5432".parse().expect("an address"));
    let live = SiteReport {
        primary: Some(name("x")),
        ..site(2, 900)
    };
    for (other, archived, replayed, words) in [
        (&live, 300, None, None),
        (&live, 400, None, None),
        (&live, 400, Some(400), None),
        (&live, 500, Some(400), Some("missing segments")),
        (&site(2, 900), 300, None, Some("site switchover")),
    ] {
        let found = Finding::Ends(wal_end(2, archived));
        let replayed = replayed.map(|lsn| wal_end(2, lsn));
        let survey = fixture.with_view(&[], |view| {
            Survey::of_promotion(view, Ok(other), found, replayed)
        });
        assert_objects(&survey, words);
    }
}
