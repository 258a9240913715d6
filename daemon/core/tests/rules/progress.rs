//! What the leader counts as a member's progress.

use std::time::Duration;

use cluster_core::base::check::CheckResult;
use cluster_core::base::finding::Code;
use cluster_core::base::lease::{BootTime, Granter};
use cluster_core::cluster::leader_memory::LeaderMemory;
use cluster_core::cluster::report::LongOperation;
use cluster_core::cluster::retry::CANNOT_START;
use cluster_core::features::failover::leader::fallback::promotion_stalled;
use cluster_core::{Epoch, PostgresStatus, Verdict};

use crate::cluster::{commit_grant, grant, name, revoke, rule, seal};
use crate::failover::decisions::{Fixture, standby};

pub fn cloning() -> LongOperation {
    LongOperation {
        with: "clone".to_owned(),
        for_ms: 0,
        bytes: None,
        detail: String::new(),
    }
}

pub fn starting() -> PostgresStatus {
    PostgresStatus::Starting {
        for_ms: 3_600_000,
        rewound_for: None,
    }
}

/// Lets the leader observe the fixture, and returns whether b has just made progress.
fn advances(memory: &mut LeaderMemory, fixture: &Fixture, second: u64) -> bool {
    let now = BootTime(Duration::from_secs(second));
    let granter = Granter::started(now);
    memory.observe(&fixture.state, &fixture.reports, &granter, None, now);
    fixture.with_view(&[], |view| {
        memory.with_view(view.clone(), &granter, now, |view| {
            view.stalled_for(Duration::MAX, [&name("b")]).is_zero()
        })
    })
}

#[test]
fn replay_is_progress_only_if_it_has_an_end_and_gets_further() {
    let (mut memory, mut fixture) = (LeaderMemory::default(), Fixture::new());
    assert!(!advances(&mut memory, &fixture, 1));
    fixture.report("b").postgres = standby(300);
    assert!(!advances(&mut memory, &fixture, 2), "it follows a primary");
    fixture.report("b").postgres = standby(400);
    if let PostgresStatus::Standby(standby) = &mut fixture.report("b").postgres {
        standby.replay_is_slow = true;
    }
    assert!(advances(&mut memory, &fixture, 3));
    revoke(&mut fixture.state);
    for (second, lsn, counts) in [
        (4, 500, true),
        (5, 500, false),
        (6, 100, false),
        (7, 500, false),
    ] {
        fixture.report("b").postgres = standby(lsn);
        assert_eq!(advances(&mut memory, &fixture, second), counts, "{second}");
    }
}

#[test]
fn reported_work_is_progress_unless_it_keeps_failing_or_the_report_is_old() {
    let (mut memory, mut fixture) = (LeaderMemory::default(), Fixture::new());
    fixture.report("b").busy = Some(cloning());
    assert!(advances(&mut memory, &fixture, 1));
    let checks = &mut fixture.report("b").health.status.checks;
    let failed = CheckResult::failed("failed 2 times", "fix the cause");
    checks.insert(Code::LastAction.name().to_owned(), failed);
    assert!(!advances(&mut memory, &fixture, 2));
    fixture.report("b").health.failover.is_advancing = true;
    assert!(advances(&mut memory, &fixture, 3));
    fixture.report("b").not_promotable = vec![CANNOT_START.to_owned()];
    assert!(!advances(&mut memory, &fixture, 4));
    fixture.report("b").not_promotable.clear();
    fixture.reports.get_mut(&name("b")).expect("a member").age = Duration::from_secs(60);
    assert!(!advances(&mut memory, &fixture, 5));
}

#[test]
fn a_slow_recovery_does_not_keep_a_grant_that_another_member_could_use() {
    let mut fixture = Fixture::new();
    revoke(&mut fixture.state);
    let sealed = ["a", "b", "c"].map(|member| seal(member, 2, 200)).to_vec();
    let next = grant(&fixture.state, "b", rule(2, 2, 1, &["a", "c"]), sealed);
    commit_grant(&mut fixture.state, next).expect("a grant");
    for member in ["a", "b", "c"] {
        fixture.report(member).postgres = standby(200);
        fixture.sealed(member, 200);
    }
    let keeps_grant = |fixture: &Fixture| {
        fixture.with_view(&[], |view| {
            let mut view = view.clone();
            view.grant_age = Some(Duration::from_secs(600));
            promotion_stalled(&view) == Verdict::Pass
        })
    };
    fixture.report("b").health.failover.is_advancing = true;
    fixture.report("b").used = Epoch(1);
    assert!(!keeps_grant(&fixture));
    fixture.report("b").used = Epoch(2);
    assert!(keeps_grant(&fixture));
}

#[test]
fn a_new_epoch_permits_another_move_of_the_leadership() {
    let (mut memory, mut fixture) = (LeaderMemory::default(), Fixture::new());
    advances(&mut memory, &fixture, 1);
    memory.elect_asked = Some(BootTime(Duration::from_secs(1)));
    advances(&mut memory, &fixture, 2);
    assert!(memory.elect_asked.is_some());
    let latest = fixture.state.latest_epoch.as_mut().expect("an epoch");
    latest.epoch = latest.epoch.next();
    advances(&mut memory, &fixture, 3);
    assert_eq!(memory.elect_asked, None);
}
