//! A member's steps in a major upgrade and its undo.
//!
//! The new data directory is built beside the old one, which stays in place until the cluster has
//! switched, and is then kept until the upgrade is confirmed.

use super::commands::UpgradeCommand;
use super::state::{Conversion, ConversionState, Upgrade, UpgradeStage};
use crate::base::{Phase, PostgresStatus, RequestId};
use crate::cluster::action::{Action, MemberVerdict, UpgradeStep, act, idle};
use crate::cluster::reason::Reason;
use crate::cluster::view::{MemberView, PreRestoreData};
use crate::features::failover::member::{holder, quarantine, seal};

fn step(step: UpgradeStep) -> MemberVerdict {
    let reason = Reason::UpgradeStep(step.name());
    act(Action::Upgrade(step), reason)
}

fn submit(command: UpgradeCommand, id: &RequestId) -> MemberVerdict {
    let reason = Reason::UpgradeStep("reporting the result");
    act(Action::Submit(Box::new(command.of(id))), reason)
}

fn wait(upgrade: &Upgrade) -> MemberVerdict {
    idle(Reason::UpgradeWaits(upgrade.stage.into(), Vec::new()))
}

/// The member's next step. It precedes any other use of the data directory.
pub(crate) fn member_step(view: &MemberView) -> Option<MemberVerdict> {
    let upgrade = view.state.upgrades.latest.as_ref()?;
    let conversion = view.durable.conversion.as_ref();
    // After a restart of every member, the applied state can be older than the durable record.
    let has_begun =
        |it: &Conversion| it.upgrade == upgrade.id && it.state != ConversionState::Prepared;
    let is_early = matches!(
        upgrade.stage,
        UpgradeStage::Checking | UpgradeStage::Stopping
    );
    if is_early && conversion.is_some_and(has_begun) {
        return Some(idle(Reason::NotCurrent));
    }
    if let Some(held) = quarantine::unreleased(view) {
        if held.phase == Phase::Revoked {
            return (upgrade.stage == UpgradeStage::Reverting || upgrade.was_redone())
                .then(|| holder::release_revoked(view, held));
        }
        // The epoch may have been granted before this member learned that the upgrade had ended.
        // Only what `pg_upgrade` has left must be discarded before the promotion.
        let is_converting = conversion?.state == ConversionState::Converting;
        let is_serving = matches!(view.postgres, PostgresStatus::Primary(it) if it.is_open);
        let is_obsolete = is_converting || is_serving && upgrade.stage != UpgradeStage::Stopping;
        return is_obsolete.then(|| step(UpgradeStep::Discard));
    }
    if conversion.is_some_and(|it| it.is_moving) {
        return Some(step(UpgradeStep::MoveAside));
    }
    conversion
        .and_then(|conversion| converted(view, upgrade, conversion))
        .or_else(|| change_version(view, upgrade))
        .or_else(|| convert(view, upgrade))
}

/// The next step of a member that has begun a new data directory.
fn converted(view: &MemberView, upgrade: &Upgrade, own: &Conversion) -> Option<MemberVerdict> {
    use UpgradeStage::*;
    let (id, recorded) = (&upgrade.id, upgrade.copies.get(view.me));
    Some(match (upgrade.stage, own.state) {
        _ if own.upgrade != *id => step(UpgradeStep::Discard),
        (Stopping | Converting, ConversionState::Prepared) => return None,
        // `pg_upgrade` has started the old server, so a second run would differ from the standbys.
        (Converting, ConversionState::Converting) => submit(
            UpgradeCommand::Fail("pg_upgrade was interrupted".to_owned()),
            id,
        ),
        (Converting | Relinking, ConversionState::Staged(incarnation, result)) => match recorded {
            Some(_) => wait(upgrade),
            None => submit(
                UpgradeCommand::Staged(view.me.clone(), incarnation, result),
                id,
            ),
        },
        (Starting | Unconfirmed, ConversionState::Staged(incarnation, _))
            if recorded == Some(&incarnation) =>
        {
            if view.durable.incarnation.is_some() {
                return None;
            }
            step(UpgradeStep::Install { incarnation })
        }
        _ => step(UpgradeStep::Discard),
    })
}

/// The next step of a member whose data or binaries are not of the cluster's major version. This
/// includes one that was absent during an upgrade or its undo.
fn change_version(view: &MemberView, upgrade: &Upgrade) -> Option<MemberVerdict> {
    let (major, durable) = (view.state.upgrades.major?, view.durable);
    let previous = durable.previous_data.as_ref();
    let is_undone = matches!(
        upgrade.stage,
        UpgradeStage::Reverting | UpgradeStage::Undone
    );
    let wanted = if is_undone {
        Some(upgrade.id.clone())
    } else {
        upgrade.was_redone().then(|| upgrade.undo_id())
    };
    let returns = |it: &PreRestoreData| {
        let is_intact = wanted.is_some() && durable.intact_previous_data() == wanted.as_ref();
        // An interrupted return is finished even if the cluster has changed its version again,
        // because the directory may already be in place.
        it.major.is_some() && it.is_returning || it.major == Some(major) && is_intact
    };
    // An applied state that is older than the data must not exchange the directories again.
    let is_stale =
        view.state.settings.standby_cluster.is_none() && durable.line > Some(view.state.epoch());
    if is_stale && view.major != major {
        return Some(idle(Reason::NotCurrent));
    }
    if previous.is_some_and(returns) {
        return Some(act(
            Action::ReinstatePreviousData,
            Reason::ReinstatePreviousData,
        ));
    }
    if view.major == major {
        return None;
    }
    Some(
        if durable.incarnation.is_none() && durable.marker.is_none() {
            step(UpgradeStep::UseBinaries { major })
        } else if previous.is_some() {
            act(Action::RemovePreviousData, Reason::RemovePreviousData)
        } else {
            step(UpgradeStep::MoveAside)
        },
    )
}

/// The next step between the shutdown of the primary and the switch.
fn convert(view: &MemberView, upgrade: &Upgrade) -> Option<MemberVerdict> {
    let spec = &upgrade.spec;
    let is_source = spec.source == *view.me;
    let is_holder = view.durable.incarnation.is_some()
        && upgrade.holders.get(view.me) == view.durable.incarnation.as_ref();
    let is_relinked = spec.relinked.contains(view.me) && !upgrade.declined.contains_key(view.me);
    match upgrade.stage {
        // `pg_upgrade` refuses a server that has been in recovery since its shutdown.
        UpgradeStage::Stopping if is_source => {
            let verdict = seal::seal(view, spec.epoch.next());
            let starts = verdict.action == Action::StartSealed;
            Some(if starts { wait(upgrade) } else { verdict })
        }
        UpgradeStage::Converting if is_source && is_holder && view.durable.conversion.is_some() => {
            Some(step(UpgradeStep::Convert))
        }
        UpgradeStage::Converting if is_source => {
            let why = format!("{} no longer has the directories to convert", view.me);
            Some(submit(UpgradeCommand::Fail(why), &upgrade.id))
        }
        UpgradeStage::Converting | UpgradeStage::Relinking if is_relinked && is_holder => {
            Some(step(UpgradeStep::Relink))
        }
        _ => None,
    }
}
