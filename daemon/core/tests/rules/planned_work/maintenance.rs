//! Member maintenance: the member is excluded from all duties until the maintenance ends or
//! expires.

use cluster_core::base::durability::Mode;
use cluster_core::features::planned_work::commands::MaintenanceSpec;
use cluster_core::features::planned_work::leader::maintenance::end_expired;
use cluster_core::features::planned_work::target::switchover_target;
use cluster_core::{Applied, ClusterView, Command, NodeId, Rejected, Verdict};

use crate::cluster::{commit, must_apply, name, rule};
use crate::failover::decisions::Fixture;

const END: u64 = 1_000_000_000_000;

fn maintenance_spec(member: &str) -> MaintenanceSpec {
    MaintenanceSpec {
        member: name(member),
        until_unix_ms: END,
        until: "2001-09-09T01:46:40Z".to_owned(),
        force: false,
        by: "root@db1: a new disk".to_owned(),
    }
}

fn begin(request: MaintenanceSpec) -> Command {
    Command::BeginMaintenance(Box::new(request))
}

fn end(member: &str) -> Command {
    Command::EndMaintenance {
        member: name(member),
        by: "root@db1".to_owned(),
    }
}

fn rejection(fixture: &mut Fixture, command: Command) -> String {
    let before = fixture.state.clone();
    let error = commit(&mut fixture.state, command).expect_err("the command is rejected");
    assert_eq!(
        fixture.state, before,
        "a rejected command must not change the state"
    );
    error.to_string()
}

#[test]
fn member_leaves_sync_quorum_for_maintenance_and_rejoins() {
    let mut fixture = Fixture::new();
    must_apply(&mut fixture.state, begin(maintenance_spec("b")));
    fixture.proposes(&rule(2, 1, 1, &["c"]), "standby-leaves-rule");
    let mut fixture = Fixture::new();
    fixture.state.live_quorums = vec![rule(1, 1, 1, &["c"])];
    assert!(!fixture.passes(), "b should join the sync quorum");
    must_apply(&mut fixture.state, begin(maintenance_spec("b")));
    assert!(fixture.passes(), "the sync quorum is complete");
    must_apply(&mut fixture.state, end("b"));
    assert!(!fixture.passes(), "b should rejoin the sync quorum");
    let events: Vec<String> = fixture
        .state
        .history
        .iter()
        .map(|entry| entry.what.to_string())
        .collect();
    assert!(
        events.ends_with(&["maintenance", "maintenance-ended"].map(String::from)),
        "{events:?}"
    );
}

#[test]
fn member_in_maintenance_gets_no_switchover_or_readers() {
    let mut fixture = Fixture::new();
    must_apply(&mut fixture.state, begin(maintenance_spec("b")));
    let tags = fixture.state.tags_of(&name("b"));
    assert!(tags.noloadbalance);
    let to_b = fixture.with_view(&[NodeId(1)], |view| {
        switchover_target(view, Some(&name("b")))
    });
    assert_eq!(to_b, Err("b is in maintenance".to_owned()));
    assert_eq!(fixture.state.never_promoted(&name("c")), None);
}

#[test]
fn invalid_maintenance_request_is_refused_with_reason() {
    let mut fixture = Fixture::new();
    let error = rejection(&mut fixture, begin(maintenance_spec("a")));
    assert!(
        error.contains("a is the primary: switch over first"),
        "{error}"
    );
    let error = rejection(&mut fixture, end("b"));
    assert_eq!(error, "b is not in maintenance");
    assert_eq!(
        commit(&mut fixture.state, begin(maintenance_spec("x"))),
        Err(Rejected::UnknownMember(name("x")))
    );
    assert_eq!(
        commit(&mut fixture.state, end("x")),
        Err(Rejected::UnknownMember(name("x")))
    );
}

#[test]
fn last_sync_standby_or_failover_candidate_needs_force() {
    let mut fixture = Fixture::new();
    must_apply(&mut fixture.state, begin(maintenance_spec("b")));
    let error = rejection(&mut fixture, begin(maintenance_spec("c")));
    assert!(
        error.contains("without c, only 0 of the 1 required"),
        "{error}"
    );
    assert!(
        error.contains("without c, no standby could be promoted"),
        "{error}"
    );
    let forced = MaintenanceSpec {
        force: true,
        ..maintenance_spec("c")
    };
    assert_eq!(
        commit(&mut fixture.state, begin(forced)),
        Ok(Applied::Changed)
    );
    // In `async` mode, another failover candidate is enough.
    let mut fixture = Fixture::new();
    fixture.settings(Mode::Async, 1, 1, &[]);
    assert_eq!(
        commit(&mut fixture.state, begin(maintenance_spec("b"))),
        Ok(Applied::Changed)
    );
    // With `k` = 2, both standbys are needed.
    let mut fixture = Fixture::new();
    fixture.settings(Mode::Sync, 2, 1, &[]);
    let error = rejection(&mut fixture, begin(maintenance_spec("b")));
    assert!(
        error.contains("only 1 of the 2 required synchronous standbys"),
        "{error}"
    );
}

#[test]
fn repeated_request_is_idempotent_or_updates_end_time() {
    let mut fixture = Fixture::new();
    must_apply(&mut fixture.state, begin(maintenance_spec("b")));
    assert_eq!(
        commit(&mut fixture.state, begin(maintenance_spec("b"))),
        Ok(Applied::Unchanged)
    );
    let longer = MaintenanceSpec {
        until_unix_ms: END + 5,
        ..maintenance_spec("b")
    };
    assert_eq!(
        commit(&mut fixture.state, begin(longer)),
        Ok(Applied::Changed)
    );
    assert_eq!(fixture.state.maintenance[&name("b")].until_unix_ms, END + 5);
}

#[test]
fn maintenance_expires_automatically() {
    let mut fixture = Fixture::new();
    must_apply(&mut fixture.state, begin(maintenance_spec("b")));
    let at = |fixture: &Fixture, wall_unix_ms| {
        fixture.with_view(&[NodeId(1)], |view| {
            end_expired(&ClusterView {
                wall_unix_ms,
                ..view.clone()
            })
        })
    };
    assert_eq!(at(&fixture, None), Verdict::Pass);
    assert_eq!(at(&fixture, Some(END - 1)), Verdict::Pass);
    let Verdict::Propose(command, reason) = at(&fixture, Some(END)) else {
        panic!("expected a proposal");
    };
    assert_eq!(reason.code(), "maintenance-over");
    must_apply(&mut fixture.state, *command);
    assert!(fixture.state.maintenance.is_empty());
    assert_eq!(at(&fixture, Some(END)), Verdict::Pass);
}
