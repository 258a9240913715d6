//! The state that would survive a handoff.

use std::collections::BTreeSet;

use cluster_core::features::sites::leader::{Survival, UnusableMember, advance_handoff, survival};
use cluster_core::features::sites::state::SurvivingWal;
use cluster_core::{Command, Lsn, MemberName, PostgresStatus, TimelineId, Verdict, WalEnd};

use crate::cluster::{must_apply, name};
use crate::failover::decisions::Fixture;

fn set_wal(fixture: &mut Fixture, member: &str, (replayed, received): (u64, u64), time: u64) {
    let PostgresStatus::Standby(standby) = &mut fixture.report(member).postgres else {
        panic!("{member} is not a standby");
    };
    (standby.replayed, standby.received) = (Lsn(replayed), Some(Lsn(received)));
    // A rollback follows the last commit.
    standby.replayed_at_unix_ms = Some(time + 500);
    let (timeline, lsn) = (standby.timeline, standby.replayed);
    fixture.report(member).health.sites.last_commit = Some(Box::new(SurvivingWal {
        end: WalEnd { timeline, lsn },
        last_commit_unix_ms: Some(time),
    }));
}

fn survive(
    fixture: &Fixture,
    chosen: &[&str],
    archive: Option<SurvivingWal>,
) -> Result<Survival, Vec<UnusableMember>> {
    let chosen: BTreeSet<MemberName> = chosen.iter().copied().map(name).collect();
    fixture.with_view(&[], |view| survival(view, &chosen, archive))
}

#[test]
fn only_the_replayed_wal_of_chosen_members_and_the_archive_is_promised() {
    let mut fixture = Fixture::new();
    set_wal(&mut fixture, "b", (200, 900), 2000);
    set_wal(&mut fixture, "c", (300, 300), 3000);
    let promised = |chosen: &[&str], archive| {
        let found = survive(&fixture, chosen, archive).expect("usable members");
        assert_eq!(found.loss, None);
        let confirmation = found.confirmation;
        (confirmation.end.lsn.0, confirmation.last_commit_unix_ms)
    };
    assert_eq!(promised(&["b"], None), (200, Some(2000)));
    assert_eq!(promised(&["b", "c"], None), (300, Some(3000)));
    let archive = SurvivingWal {
        end: WalEnd {
            timeline: TimelineId(2),
            lsn: Lsn(400),
        },
        last_commit_unix_ms: Some(4000),
    };
    assert_eq!(promised(&["b"], Some(archive)), (400, Some(4000)));
}

#[test]
fn a_commit_beyond_the_replayed_wal_does_not_date_it() {
    let mut fixture = Fixture::new();
    set_wal(&mut fixture, "b", (300, 300), 3000);
    let later = fixture.report("b").health.sites.last_commit.clone();
    set_wal(&mut fixture, "b", (200, 300), 2000);
    fixture.report("b").health.sites.last_commit = later;
    let found = survive(&fixture, &["b"], None).expect("a usable member");
    assert_eq!(found.confirmation.last_commit_unix_ms, None);
}

#[test]
fn a_standby_cluster_begins_to_track_its_promotions() {
    let mut fixture = Fixture::new();
    fixture.state.settings.standby_cluster = Some("db1:5432".parse().expect("valid address"));
    fixture.state.standby_leader = Some(name("b"));
    let Verdict::Propose(record, _) = fixture.with_view(&[], advance_handoff) else {
        panic!("the version is not recorded");
    };
    std::assert_matches!(*record, Command::Site(_));
    must_apply(&mut fixture.state, *record);
    assert_eq!(fixture.with_view(&[], advance_handoff), Verdict::Pass);
    assert!(fixture.state.tracks_promotions());
}

#[test]
fn every_unusable_member_is_an_error() {
    let mut fixture = Fixture::new();
    fixture.silent("c");
    let expected = vec![
        UnusableMember::NotStandby(name("a"), "running"),
        UnusableMember::Unreachable(name("c")),
        UnusableMember::Unknown(name("x")),
    ];
    assert_eq!(
        survive(&fixture, &["a", "b", "c", "x"], None),
        Err(expected)
    );
}
