//! Member maintenance: the member is excluded from all duties until the maintenance ends or
//! expires.

use cluster_core::change::command::{MaintenanceWish, Rejected};
use cluster_core::change::{Applied, Command};
use cluster_core::decide::Verdict;
use cluster_core::decide::maintenance::over;
use cluster_core::decide::requests::switchover_target;
use cluster_core::model::NodeId;
use cluster_core::model::settings::Mode;
use cluster_core::model::view::ClusterView;

use crate::cluster::{commit, done, name, rule};
use crate::decisions::Look;

const END: u64 = 1_000_000_000_000;

fn wish(member: &str) -> MaintenanceWish {
    MaintenanceWish {
        member: name(member),
        until_unix_ms: END,
        until: "2001-09-09T01:46:40Z".to_owned(),
        force: false,
        by: "root@db1: a new disk".to_owned(),
    }
}

fn begin(request: MaintenanceWish) -> Command {
    Command::BeginMaintenance(Box::new(request))
}

fn end(member: &str) -> Command {
    Command::EndMaintenance {
        member: name(member),
        by: "root@db1".to_owned(),
    }
}

fn refused(fixture: &mut Look, command: Command) -> String {
    let before = fixture.state.clone();
    let error = commit(&mut fixture.state, command).expect_err("the command is rejected");
    assert_eq!(
        fixture.state, before,
        "a rejected command must not change the state"
    );
    error.to_string()
}

#[test]
fn the_member_leaves_the_rule_first_and_comes_back_when_it_ends() {
    let mut fixture = Look::new();
    done(&mut fixture.state, begin(wish("b")));
    fixture.proposes(&rule(2, 1, 1, &["c"]), "standby-leaves-rule");
    let mut fixture = Look::new();
    fixture.state.live_rules = vec![rule(1, 1, 1, &["c"])];
    assert!(!fixture.passes(), "b should join the sync quorum");
    done(&mut fixture.state, begin(wish("b")));
    assert!(fixture.passes(), "the sync quorum is complete");
    done(&mut fixture.state, end("b"));
    assert!(!fixture.passes(), "b should rejoin the sync quorum");
    let events: Vec<&str> = fixture
        .state
        .history
        .iter()
        .map(|entry| entry.what.as_str())
        .collect();
    assert!(
        events.ends_with(&["maintenance", "maintenance-ended"]),
        "{events:?}"
    );
}

#[test]
fn nobody_switches_over_to_it_and_its_readers_are_sent_elsewhere() {
    let mut fixture = Look::new();
    done(&mut fixture.state, begin(wish("b")));
    let tags = fixture.state.tags_of(&name("b"));
    assert!(tags.noloadbalance);
    let to_b = fixture.asked(&[NodeId(1)], |view| {
        switchover_target(view, Some(&name("b")))
    });
    assert_eq!(to_b, Err("b is in maintenance".to_owned()));
    assert_eq!(fixture.state.never_promoted(&name("c")), None);
}

#[test]
fn what_cannot_be_is_refused_with_the_reason() {
    let mut fixture = Look::new();
    let error = refused(&mut fixture, begin(wish("a")));
    assert!(
        error.contains("a is the primary: switch over first"),
        "{error}"
    );
    let error = refused(&mut fixture, end("b"));
    assert_eq!(error, "b is not in maintenance");
    assert_eq!(
        commit(&mut fixture.state, begin(wish("x"))),
        Err(Rejected::UnknownMember(name("x")))
    );
    assert_eq!(
        commit(&mut fixture.state, end("x")),
        Err(Rejected::UnknownMember(name("x")))
    );
}

#[test]
fn the_last_that_could_confirm_or_take_over_needs_force() {
    let mut fixture = Look::new();
    done(&mut fixture.state, begin(wish("b")));
    let error = refused(&mut fixture, begin(wish("c")));
    assert!(
        error.contains("without c, only 0 of the 1 required"),
        "{error}"
    );
    assert!(
        error.contains("without c, no standby could be promoted"),
        "{error}"
    );
    let forced = MaintenanceWish {
        force: true,
        ..wish("c")
    };
    assert_eq!(
        commit(&mut fixture.state, begin(forced)),
        Ok(Applied::Changed)
    );
    // In `async` mode, another failover candidate is enough.
    let mut fixture = Look::new();
    fixture.settings(Mode::Async, 1, 1, &[]);
    assert_eq!(
        commit(&mut fixture.state, begin(wish("b"))),
        Ok(Applied::Changed)
    );
    // With `k` = 2, both standbys are needed.
    let mut fixture = Look::new();
    fixture.settings(Mode::Sync, 2, 1, &[]);
    let error = refused(&mut fixture, begin(wish("b")));
    assert!(
        error.contains("only 1 of the 2 required synchronous standbys"),
        "{error}"
    );
}

#[test]
fn asked_again_it_gets_another_end_and_the_same_question_changes_nothing() {
    let mut fixture = Look::new();
    done(&mut fixture.state, begin(wish("b")));
    assert_eq!(
        commit(&mut fixture.state, begin(wish("b"))),
        Ok(Applied::Unchanged)
    );
    let longer = MaintenanceWish {
        until_unix_ms: END + 5,
        ..wish("b")
    };
    assert_eq!(
        commit(&mut fixture.state, begin(longer)),
        Ok(Applied::Changed)
    );
    assert_eq!(fixture.state.maintenance[&name("b")].until_unix_ms, END + 5);
}

#[test]
fn it_ends_by_itself_when_its_time_is_up() {
    let mut fixture = Look::new();
    done(&mut fixture.state, begin(wish("b")));
    let at = |fixture: &Look, wall_unix_ms| {
        fixture.asked(&[NodeId(1)], |view| {
            over(&ClusterView {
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
    done(&mut fixture.state, *command);
    assert!(fixture.state.maintenance.is_empty());
    assert_eq!(at(&fixture, Some(END)), Verdict::Pass);
}
