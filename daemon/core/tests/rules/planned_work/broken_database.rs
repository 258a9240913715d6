//! A database whose logins fail on some members.

use std::time::Duration;

use cluster_core::features::failover::state::health::DatabaseLogin::{self, Fails, Works};
use cluster_core::features::planned_work::leader::broken_database::decide;
use cluster_core::features::status::reads::{Unfit, obstacle};
use cluster_core::{Command, RequestKind, Verdict};

use crate::cluster::{must_apply, name};
use crate::failover::decisions::Fixture;

const FAILS: DatabaseLogin = Fails { for_ms: 3000 };

fn with(results: &[(&str, &str, DatabaseLogin)]) -> Fixture {
    let mut fixture = Fixture::new();
    for member in ["b", "c"] {
        crate::failover::follow_from(&mut fixture, member, "a");
    }
    for (member, database, result) in results {
        let health = &mut fixture.report(member).health.failover;
        health
            .suspect_databases
            .insert((*database).to_owned(), *result);
    }
    fixture
}

fn request(fixture: &Fixture) -> Option<Command> {
    match fixture.with_view(&[], decide) {
        Verdict::Propose(command, _) => Some(*command),
        _ => None,
    }
}

fn target(results: &[(&str, &str, DatabaseLogin)]) -> Option<String> {
    match request(&with(results))? {
        Command::Ask {
            kind: RequestKind::Switchover { to },
            ..
        } => to.map(|it| it.to_string()),
        other => panic!("{other:?}"),
    }
}

#[test]
fn the_primary_moves_only_to_a_standby_that_is_known_to_serve_more_databases() {
    let (broken, tested) = (("a", "shop", FAILS), ("c", "shop", Works));
    assert_eq!(target(&[broken, tested]).as_deref(), Some("c"));
    assert_eq!(target(&[broken]), None, "no standby has tested it");
    assert_eq!(
        target(&[broken, ("b", "shop", FAILS), ("c", "shop", FAILS)]),
        None
    );
    assert_eq!(
        target(&[("a", "shop", Fails { for_ms: 1000 }), tested]),
        None
    );
    let other = ("c", "wiki", FAILS);
    assert_eq!(target(&[broken, tested, other]), None, "wiki would stop");
    assert_eq!(
        target(&[broken, tested, other, ("a", "wiki", FAILS)]).as_deref(),
        Some("c")
    );
}

#[test]
fn the_switchover_is_requested_once() {
    let mut fixture = with(&[("a", "shop", FAILS), ("c", "shop", Works)]);
    let ask = request(&fixture).expect("a request");
    must_apply(&mut fixture.state, ask);
    assert_eq!(request(&fixture), None);
}

#[test]
fn a_standby_loses_its_readers_if_another_member_serves_the_database() {
    let judge = |of_primary| {
        let fixture = with(&[("b", "shop", FAILS), ("a", "shop", of_primary)]);
        fixture.with_view(&[], |view| obstacle(view, &name("b"), Duration::ZERO, 0))
    };
    assert_eq!(judge(Works), Some(Unfit::NoLogins));
    assert_eq!(judge(FAILS), None);
}
