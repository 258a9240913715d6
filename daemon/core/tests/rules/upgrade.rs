//! The plan of a major upgrade, its refusals and its time limits.

use std::time::Duration;

use cluster_core::base::durability::Mode;
use cluster_core::base::postgres::Follows;
use cluster_core::cluster::view::{DurableState, PreRestoreData};
use cluster_core::features::upgrade::commands::UpgradeCommand;
use cluster_core::features::upgrade::leader::{advance, plan};
use cluster_core::features::upgrade::state::{
    Converted, Upgrade, UpgradeFindings, UpgradeSpec, UpgradeStage,
};
use cluster_core::{
    Action, Cause, ClusterView, Command, Epoch, Health, Incarnation, Lsn, MemberView,
    PostgresStatus, RequestId, Verdict, decide_member,
};

use crate::cluster::{commit, must_apply, name, revoke, set};
use crate::failover::decisions::Fixture;
use crate::replication::clone::with_view;

fn command(step: UpgradeCommand) -> Command {
    step.of(&RequestId("u".to_owned()))
}

fn undo(discards_commits: bool) -> Command {
    let cause = String::new();
    command(UpgradeCommand::Undo {
        cause,
        discards_commits,
    })
}

/// A cluster of version 17 whose standbys stream from `a`.
fn streaming() -> Fixture {
    let mut fixture = Fixture::new();
    fixture.report("a").server_version = Some(170_004);
    for member in ["b", "c"] {
        if let PostgresStatus::Standby(standby) = &mut fixture.report(member).postgres {
            standby.follows = Some(Follows {
                member: name("a"),
                epoch: Epoch(1),
            });
        }
    }
    fixture
}

fn planned(fixture: &Fixture, to: u32, copies: bool) -> Result<UpgradeSpec, String> {
    fixture.with_view(&[], |view| plan(view, to, copies, String::new()))
}

/// An upgrade in `stage`, in which `b` links its files and `c` is the keeper.
fn upgrade_in(stage: UpgradeStage) -> Fixture {
    use UpgradeCommand::*;
    let mut fixture = streaming();
    let begin = Begin(planned(&fixture, 18, false).expect("a plan"));
    let checked = |member| Checked(name(member), UpgradeFindings::default());
    let converted = Converted {
        system_identifier: 2,
        end: Lsn(4096),
    };
    let staged = |member| Staged(name(member), Incarnation(2), converted);
    let stopped = Stopped(set(&["a", "b", "c"]));
    let checks = [begin, checked("a"), checked("b"), checked("c")];
    for step in checks
        .into_iter()
        .chain([Proceed, stopped, staged("a"), staged("b"), Switch])
    {
        if fixture.state.upgrade_stage() == Some(stage) {
            break;
        }
        if matches!(step, Stopped(_)) {
            revoke(&mut fixture.state);
        }
        must_apply(&mut fixture.state, command(step));
    }
    fixture
}

/// The stage after the leader's decision, `seconds` into the current one.
fn stage_after(fixture: &Fixture, seconds: u64) -> Option<UpgradeStage> {
    let (upgrade_age, mut state) = (Duration::from_secs(seconds), fixture.state.clone());
    let verdict = fixture.with_view(&[], |view| {
        advance(&ClusterView {
            upgrade_age,
            ended_age: upgrade_age,
            leading_for: fixture.leading_for,
            ..view.clone()
        })
    });
    if let Verdict::Propose(command, _) = verdict {
        must_apply(&mut state, *command);
    }
    state.upgrade_stage()
}

fn silence(fixture: &mut Fixture, member: &str, seconds: u64) {
    fixture
        .reports
        .get_mut(&name(member))
        .expect("a member")
        .age = Duration::from_secs(seconds);
}

#[test]
fn the_keeper_can_be_promoted_and_is_not_needed_for_commits() {
    let parts = |fixture: &Fixture, copies| {
        let spec = planned(fixture, 18, copies).expect("a plan");
        (spec.keeper, Vec::from_iter(spec.relinked))
    };
    let (mut fixture, source_keeps) = (streaming(), (name("a"), vec![name("b"), name("c")]));
    assert_eq!(parts(&fixture, false), (name("c"), vec![name("b")]));
    assert_eq!(parts(&fixture, true), source_keeps);
    fixture
        .state
        .members
        .get_mut(&name("c"))
        .expect("a member")
        .tags
        .nofailover = true;
    assert_eq!(parts(&fixture, false), (name("b"), vec![name("c")]));
    fixture.settings(Mode::Strict, 2, 2, &[]);
    assert_eq!(parts(&fixture, false), source_keeps);
}

#[test]
fn a_plan_needs_a_later_version_and_every_standby() {
    let refusal = |fixture: &Fixture, to| planned(fixture, to, false).expect_err("a refusal");
    let mut fixture = streaming();
    assert!(refusal(&fixture, 17).contains("runs PostgreSQL 17"));
    silence(&mut fixture, "c", 5);
    assert_eq!(refusal(&fixture, 18), "c is unreachable");
    if let PostgresStatus::Standby(standby) = &mut fixture.report("b").postgres {
        standby.replay_paused = true;
    }
    assert!(refusal(&fixture, 18).contains("of b "));
}

#[test]
fn an_upgrade_proceeds_only_after_every_check_and_on_the_same_primary() {
    let (mut state, proceed) = (
        upgrade_in(UpgradeStage::Checking).state,
        command(UpgradeCommand::Proceed),
    );
    assert!(commit(&mut state, proceed.clone()).is_err());
    for member in ["a", "b", "c"] {
        let checked = UpgradeCommand::Checked(name(member), UpgradeFindings::default());
        must_apply(&mut state, command(checked));
    }
    must_apply(&mut state.clone(), proceed.clone());
    revoke(&mut state);
    assert!(commit(&mut state, proceed).is_err());
}

#[test]
fn an_undo_after_activation_needs_consent_and_ends_with_the_confirmation() {
    let mut state = upgrade_in(UpgradeStage::Starting).state;
    for (stage, accepted) in [
        (UpgradeStage::Starting, [true, true]),
        (UpgradeStage::Unconfirmed, [false, true]),
        (UpgradeStage::Confirmed, [false, false]),
    ] {
        state.upgrades.latest.as_mut().expect("an upgrade").stage = stage;
        let accepts = |consents| commit(&mut state.clone(), undo(consents)).is_ok();
        assert_eq!([false, true].map(accepts), accepted, "{stage:?}");
    }
}

#[test]
fn a_stage_ends_at_its_time_limit() {
    use UpgradeStage::*;
    for (stage, limit, next) in [
        (Checking, 24 * 3600, Failed),
        (Stopping, 900, Failed),
        (Relinking, 900, Failed),
        (Starting, 120, Undoing),
    ] {
        let fixture = upgrade_in(stage);
        assert_eq!(stage_after(&fixture, limit - 1), Some(stage));
        assert_eq!(stage_after(&fixture, limit), Some(next), "{stage:?}");
    }
}

#[test]
fn the_limit_of_a_stage_counts_from_the_last_progress_of_its_member() {
    use UpgradeStage::*;
    let mut sealing = upgrade_in(Stopping);
    let (epoch, member, why) = (Epoch(1), name("a"), Cause::Upgrade);
    must_apply(&mut sealing.state, Command::Release { epoch, member, why });
    for (mut fixture, member, limit, next) in [
        (upgrade_in(Stopping), "a", 900, Failed),
        (sealing, "b", 30, Failed),
        (upgrade_in(Relinking), "b", 900, Failed),
        (upgrade_in(Starting), "a", 120, Undoing),
    ] {
        fixture.advanced(member, limit - 1);
        assert_eq!(stage_after(&fixture, 7200), fixture.state.upgrade_stage());
        fixture.advanced(member, limit);
        assert_eq!(stage_after(&fixture, 7200), Some(next), "{member} {limit}");
    }
    let mut fixture = upgrade_in(Starting);
    fixture.advanced("c", 0);
    assert_eq!(stage_after(&fixture, 120), Some(Undoing), "c is the keeper");
}

#[test]
fn a_conversion_takes_any_time_while_its_member_answers() {
    let mut fixture = upgrade_in(UpgradeStage::Converting);
    silence(&mut fixture, "a", 14);
    assert_eq!(
        stage_after(&fixture, 86_400),
        Some(UpgradeStage::Converting)
    );
    silence(&mut fixture, "a", 15);
    assert_eq!(stage_after(&fixture, 15), Some(UpgradeStage::Failed));
}

#[test]
fn a_report_from_an_earlier_term_does_not_fail_a_conversion() {
    let mut fixture = upgrade_in(UpgradeStage::Converting);
    silence(&mut fixture, "a", 3600);
    fixture.leading_for = Duration::from_secs(14);
    assert_eq!(stage_after(&fixture, 14), Some(UpgradeStage::Converting));
    fixture.leading_for = Duration::from_secs(15);
    assert_eq!(stage_after(&fixture, 15), Some(UpgradeStage::Failed));
}

#[test]
fn a_slow_start_is_not_undone_without_the_old_data() {
    let mut fixture = upgrade_in(UpgradeStage::Starting);
    for member in ["a", "b", "c"] {
        fixture.report(member).incarnation = None;
    }
    assert_eq!(stage_after(&fixture, 120), Some(UpgradeStage::Starting));
}

#[test]
fn a_refusal_names_the_open_upgrade_or_its_undo() {
    let mut state = upgrade_in(UpgradeStage::Stopping).state;
    for (stage, text) in [
        (UpgradeStage::Unconfirmed, "`clusterctl upgrade confirm`"),
        (UpgradeStage::Undoing, "the undo of the upgrade"),
    ] {
        state.upgrades.latest.as_mut().expect("an upgrade").stage = stage;
        let (member, by) = (name("a"), String::new());
        let refusal = commit(&mut state, Command::Dissolve { member, by }).expect_err("a refusal");
        assert!(refusal.to_string().contains(text), "{refusal}");
    }
}

#[test]
fn an_interrupted_return_of_the_old_data_is_finished_after_a_redo() {
    let mut fixture = streaming();
    let id = RequestId("u".to_owned());
    let spec = planned(&fixture, 18, false).expect("a plan");
    fixture.state.upgrades.major = Some(18);
    fixture.state.upgrades.latest = Some(Upgrade {
        stage: UpgradeStage::Unconfirmed,
        ..Upgrade::new(id.clone(), spec, 0, 0)
    });
    let durable = DurableState {
        previous_data: Some(PreRestoreData {
            restore: id,
            incarnation: Some(Incarnation(1)),
            promoted: Epoch::NONE,
            line: Some(Epoch(1)),
            marker: None,
            is_returning: true,
            major: Some(17),
            is_linked: false,
        }),
        ..DurableState::default()
    };
    // The member may have failed before or after it changed its binaries.
    for major in [17, 18] {
        let decide = |view: &MemberView| {
            decide_member(&MemberView {
                durable: &durable,
                major,
                ..*view
            })
        };
        let (state, reports) = (&fixture.state, &fixture.reports);
        let (postgres, health) = (PostgresStatus::Empty, Health::default());
        let verdict = with_view(state, &postgres, None, false, reports, &health, decide);
        assert_eq!(verdict.action, Action::ReinstatePreviousData, "{major}");
    }
}
