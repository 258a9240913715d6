//! How differences between hosts, and logical slots, affect the choice of a primary.

use std::time::Duration;

use cluster_core::base::check::CheckResult;
use cluster_core::base::durability::Mode;
use cluster_core::base::postgres::Follows;
use cluster_core::base::slot::SlotReport;
use cluster_core::features::failover::candidates::candidate::assess;
use cluster_core::features::failover::limitations::Limitations;
use cluster_core::features::planned_work::target::switchover_target;
use cluster_core::{Cause, Command, Epoch, Lsn, PostgresStatus, Tags, Verdict, explain};

use super::decisions::Fixture;
use crate::cluster::{must_apply, name, revoke};
use crate::failover::chosen;

fn fail(fixture: &mut Fixture, member: &str, check: &str) {
    let checks = &mut fixture.report(member).health.status.checks;
    checks.insert(check.to_owned(), CheckResult::failed(check, ""));
}

fn configure(fixture: &mut Fixture, member: &str, item: &str, fingerprints: &[u16]) {
    let host = fixture
        .report(member)
        .health
        .status
        .host
        .get_or_insert_default();
    host.items
        .insert(item.to_owned(), fingerprints.iter().copied().collect());
}

fn add_slot(fixture: &mut Fixture, member: &str) {
    fixture
        .report(member)
        .health
        .slots
        .observed
        .push(SlotReport {
            name: "cdc".to_owned(),
            confirmed: Some(Lsn(150)),
            ..SlotReport::default()
        });
}

fn lose_primary(fixture: &mut Fixture, b: u64, c: u64) {
    revoke(&mut fixture.state);
    fixture.silent("a").sealed("b", b);
    fixture.sealed("c", c);
}

fn limitations(fixture: &Fixture, member: &str) -> Vec<String> {
    fixture.with_view(&[], |view| {
        Limitations::of(view, &name(member)).into_lines()
    })
}

#[test]
fn switchover_forecast_and_failover_avoid_the_same_member() {
    let limit_b: [fn(&mut Fixture); 8] = [
        |fixture| {
            for (member, rules) in [("a", [1, 2]), ("b", [1, 3]), ("c", [1, 2])] {
                let host = fixture
                    .report(member)
                    .health
                    .status
                    .host
                    .get_or_insert_default();
                host.imported_rules = Some(rules.into());
            }
        },
        |fixture| fail(fixture, "b", "endpoint-addresses"),
        |fixture| fail(fixture, "b", "database-dependencies"),
        |fixture| fail(fixture, "b", "repository"),
        |fixture| fail(fixture, "b", "commands"),
        |fixture| {
            for (member, value) in [("a", 1), ("b", 2), ("c", 1)] {
                configure(fixture, member, "archive_command", &[value]);
            }
        },
        |fixture| {
            add_slot(fixture, "a");
            add_slot(fixture, "c");
        },
        |fixture| {
            fixture
                .state
                .settings
                .slots
                .insert("cdc".to_owned(), "logical app".parse().unwrap());
            add_slot(fixture, "c");
            // Less serious than the loss of a slot.
            fail(fixture, "c", "commands");
        },
    ];
    for limit in limit_b {
        let mut fixture = Fixture::new();
        for member in ["b", "c"] {
            if let PostgresStatus::Standby(standby) = &mut fixture.report(member).postgres {
                standby.follows = Some(Follows {
                    member: name("a"),
                    epoch: Epoch(1),
                });
            }
        }
        fixture.tag(
            "b",
            Tags {
                failover_priority: Some(9),
                ..Tags::default()
            },
        );
        limit(&mut fixture);
        assert_eq!(limitations(&fixture, "b").len(), 1);
        fixture.with_view(&[], |view| {
            assert_eq!(switchover_target(view, None), Ok(name("c")));
            assert_eq!(switchover_target(view, Some(&name("b"))), Ok(name("b")));
            assert_eq!(explain(view).1.candidates[0].seal.member, name("c"));
        });
        lose_primary(&mut fixture, 200, 200);
        assert_eq!(chosen(&fixture), "c");
    }
}

#[test]
fn the_better_candidate_has_a_limited_time_to_fetch_its_missing_wal() {
    let mut fixture = Fixture::new();
    fail(&mut fixture, "b", "database-dependencies");
    lose_primary(&mut fixture, 210, 200);
    fixture.ended_age = Duration::from_secs(1);
    let (Verdict::Propose(command, _), "fast-forward") = fixture.verdict() else {
        panic!("{:?}", fixture.verdict())
    };
    must_apply(&mut fixture.state, *command);
    std::assert_matches!(fixture.verdict().0, Verdict::Wait(_));
    fixture.ended_age = Duration::from_secs(2);
    assert_eq!(chosen(&fixture), "b");
    fixture.sealed("c", 210);
    assert_eq!(chosen(&fixture), "c");
}

#[test]
fn a_crashed_primary_recovers_if_no_standby_could_serve_its_databases() {
    for (reason, check_on_c, end, expected) in [
        (Cause::PostgresCrashed, "database-dependencies", 200, "a"),
        (Cause::PostgresCrashed, "database-dependencies", 210, "a"),
        (Cause::PostgresCrashed, "commands", 200, "c"),
        (Cause::PrimarySilent, "database-dependencies", 200, "b"),
    ] {
        let mut fixture = Fixture::new();
        fail(&mut fixture, "b", "database-dependencies");
        fail(&mut fixture, "c", check_on_c);
        let epoch = fixture.state.epoch();
        must_apply(&mut fixture.state, Command::Revoke { epoch, reason });
        for (member, end) in [("a", end), ("b", 200), ("c", 200)] {
            fixture.sealed(member, end);
        }
        fixture.report("a").seal.as_mut().unwrap().is_running = false;
        assert_eq!(chosen(&fixture), expected, "{check_on_c} {end}");
    }
}

#[test]
fn wal_that_would_not_be_fetched_outranks_every_limitation() {
    let causes: [fn(&mut Fixture); 3] = [
        |fixture| fixture.state.settings.mode = Mode::Async,
        |fixture| fixture.sealed("b", 1 << 30),
        // Only the lost primary could block this quorum, so the failover has to be forced.
        |fixture| fixture.state.live_quorums[0].k = 0,
    ];
    for cause in causes {
        let mut fixture = Fixture::new();
        fail(&mut fixture, "b", "database-dependencies");
        lose_primary(&mut fixture, 210, 200);
        cause(&mut fixture);
        assert_eq!(
            fixture.with_view(&[], assess).candidates[0].seal.member,
            name("b")
        );
    }
}

#[test]
fn rotations_and_older_releases_are_not_differences() {
    let mut fixture = Fixture::new();
    configure(&mut fixture, "a", "security.admin_token", &[1, 2]);
    configure(&mut fixture, "b", "security.admin_token", &[1]);
    configure(&mut fixture, "b", "callbacks.on_start", &[]);
    assert_eq!(
        limitations(&fixture, "a"),
        ["callbacks.on_start is missing, unlike on b"]
    );
    configure(&mut fixture, "a", "callbacks.on_start", &[]);
    for member in ["a", "b", "c"] {
        assert!(limitations(&fixture, member).is_empty(), "{member}");
    }
}

#[test]
fn a_standby_that_is_never_promoted_needs_only_the_webhooks() {
    let mut fixture = Fixture::new();
    configure(&mut fixture, "a", "callbacks.on_start", &[]);
    configure(&mut fixture, "a", "webhooks.pager", &[1]);
    configure(&mut fixture, "a", "postgres.hba", &[1]);
    configure(&mut fixture, "b", "postgres.hba", &[2]);
    configure(&mut fixture, "b", "preload_libraries.auto_explain", &[]);
    assert_eq!(limitations(&fixture, "b").len(), 3);
    let tags = Tags {
        nofailover: true,
        ..Tags::default()
    };
    fixture.tag("b", tags);
    assert!(limitations(&fixture, "a").is_empty());
    assert_eq!(
        limitations(&fixture, "b"),
        ["webhooks.pager is missing, unlike on a"]
    );
}
