//! The leader's part of a major upgrade: the plan, the order of the stages, and their time limits.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::commands::UpgradeCommand;
use super::state::{Upgrade, UpgradeSpec, UpgradeStage};
use crate::base::durability::Mode;
use crate::base::finding::Code;
use crate::base::{Cause, Incarnation, MemberName, Phase, PostgresStatus};
use crate::cluster::command::Command;
use crate::cluster::reason::Reason;
use crate::cluster::verdict::{Verdict, propose};
use crate::cluster::view::ClusterView;
use crate::features::replication::delayed;

/// How long a member that the upgrade needs may be unreachable. Longer than a restart of its daemon.
const SILENCE_LIMIT: Duration = Duration::from_secs(15);
/// How long the standbys may stall before the shutdown checkpoint, or take to start on new data.
const SEAL_LIMIT: Duration = Duration::from_secs(30);
/// How long the shutdown of the primary, or the linking of files on a standby, may make no progress.
const STEP_LIMIT: Duration = Duration::from_secs(900);
/// How long the new version may make no progress before it admits clients.
const START_LIMIT: Duration = Duration::from_secs(120);
/// How long an undo waits for the keeper before it returns to the new version. Longer than most reboots.
const KEEPER_LIMIT: Duration = Duration::from_secs(60);
/// How long finished checks remain valid.
const CHECK_VALIDITY: Duration = Duration::from_secs(24 * 3600);
/// A standby that has more WAL than this to replay would prolong the outage.
const MAX_REPLAY_LAG: u64 = 256 << 20;

/// Chooses the part of each member in an upgrade to the major version `to`. With `copies`, the
/// primary is the keeper.
///
/// # Errors
/// The cluster is not ready for an upgrade.
pub fn plan(view: &ClusterView, to: u32, copies: bool, by: String) -> Result<UpgradeSpec, String> {
    let state = view.state;
    if state.settings.standby_cluster.is_some() {
        return Err("a standby cluster cannot be upgraded; upgrade its source".to_owned());
    }
    let granted = state.granted().filter(|it| it.is_activated);
    let granted = granted.ok_or("the cluster has no primary")?;
    let source = &granted.holder;
    let report = view.fresh(source).ok_or("the primary is unreachable")?;
    let (PostgresStatus::Primary(primary), Some(version)) =
        (&report.postgres, report.server_version)
    else {
        return Err("the primary is not running".to_owned());
    };
    let from = version / 10_000;
    if to <= from {
        return Err(format!(
            "the cluster runs PostgreSQL {from}; name a later major version"
        ));
    }
    let mut standbys = BTreeSet::new();
    for (name, _) in state.databases().filter(|(name, _)| *name != source) {
        let standby = match view.fresh(name).map(|report| &report.postgres) {
            Some(PostgresStatus::Standby(standby)) if state.is_replicating(name, standby) => {
                standby
            }
            Some(_) => {
                return Err(format!(
                    "{name} is not replicating (see `clusterctl status`)"
                ));
            }
            None => return Err(format!("{name} is unreachable")),
        };
        let is_direct = standby.follows.iter().any(|it| it.member == *source);
        let is_delayed = delayed::apply_delay(&state.settings, name).is_some()
            || state.waits_to_replay(name, standby);
        if !standby.is_streaming() || !is_direct || is_delayed {
            continue;
        }
        if standby.replay_paused
            || primary.flushed.0.saturating_sub(standby.replayed.0) > MAX_REPLAY_LAG
        {
            return Err(format!(
                "the replay of {name} lags; wait until it has caught up"
            ));
        }
        standbys.insert(name.clone());
    }
    if let Some((name, _)) = state.databases().find(|(name, _)| view.is_corrupt(name)) {
        return Err(format!("{name} has corrupt data; repair it first"));
    }
    // An undo promotes the keeper. In `strict` mode the new primary needs its standbys at once.
    let can_keep = |name: &&MemberName| {
        let others = standbys
            .iter()
            .filter(|it| it != name && state.sync_priority(it) > 0);
        let has_quorum =
            state.settings.mode != Mode::Strict || others.count() >= state.settings.k_min as usize;
        !copies && has_quorum && state.never_promoted(name).is_none()
    };
    let keeper = standbys.iter().rev().filter(can_keep);
    let keeper = keeper.min_by_key(|name| state.sync_priority(name));
    let keeper = keeper.unwrap_or(source).clone();
    standbys.remove(&keeper);
    Ok(UpgradeSpec {
        from,
        to,
        epoch: granted.epoch,
        source: source.clone(),
        keeper,
        relinked: standbys,
        can_redo: true,
        by,
    })
}

/// What a stage leads to now.
enum Next {
    Pass,
    Wait(Vec<MemberName>),
    Then(UpgradeCommand),
}

/// Leader rule: advances the upgrade, or ends it if a stage cannot complete.
pub fn advance(view: &ClusterView) -> Verdict {
    let Some(upgrade) = &view.state.upgrades.latest else {
        return Verdict::Pass;
    };
    let is_passive = view.state.settings.standby_cluster.is_some();
    let next = match (upgrade.stage, view.state.granted()) {
        (stage, _) if is_passive && stage.precedes_switch() => {
            Err("the other site was promoted".to_owned())
        }
        (UpgradeStage::Reverting, None) if is_passive => Ok(Next::Then(UpgradeCommand::SwitchBack)),
        (UpgradeStage::Reverting, None) => Ok(reverting(view, upgrade)),
        (UpgradeStage::Checking, _) => checking(view, upgrade),
        (UpgradeStage::Stopping, Some(granted))
            if view.stalled_for(view.upgrade_age, [&granted.holder]) < STEP_LIMIT =>
        {
            Ok(Next::Pass)
        }
        (UpgradeStage::Stopping, Some(_)) => Err("the primary did not stop in time".to_owned()),
        (UpgradeStage::Stopping, None) => stopping(view, upgrade),
        (UpgradeStage::Converting, _) => require(view, &upgrade.spec.source)
            .map(|()| Next::Wait(vec![upgrade.spec.source.clone()])),
        (UpgradeStage::Relinking, _) => relinking(view, upgrade),
        (UpgradeStage::Starting, _) => Ok(starting(view, upgrade)),
        (UpgradeStage::Undoing, Some(granted)) => {
            let (epoch, reason) = (granted.epoch, Cause::Upgrade);
            let step = Reason::UpgradeAdvances(upgrade.stage.into());
            return propose(Command::Revoke { epoch, reason }, step);
        }
        (UpgradeStage::Undoing, None) => Ok(Next::Then(UpgradeCommand::SwitchBack)),
        _ => Ok(Next::Pass),
    };
    let stage = upgrade.stage.into();
    match next {
        Ok(Next::Pass) => Verdict::Pass,
        Ok(Next::Wait(members)) => Verdict::Wait(Reason::UpgradeWaits(stage, members)),
        Ok(Next::Then(step)) => propose(step.of(&upgrade.id), Reason::UpgradeAdvances(stage)),
        Err(why) => propose(
            UpgradeCommand::Fail(why.clone()).of(&upgrade.id),
            Reason::UpgradeFails(why),
        ),
    }
}

fn require(view: &ClusterView, member: &MemberName) -> Result<(), String> {
    if view.silent_for(member) >= SILENCE_LIMIT {
        return Err(format!("{member} became unreachable"));
    }
    Ok(())
}

fn checking(view: &ClusterView, upgrade: &Upgrade) -> Result<Next, String> {
    if view
        .state
        .granted()
        .is_none_or(|it| it.epoch != upgrade.spec.epoch)
    {
        return Err("the primary changed during the checks".to_owned());
    }
    if view.upgrade_age >= CHECK_VALIDITY {
        return Err("the checks have expired".to_owned());
    }
    for member in view.state.unchecked_members(upgrade) {
        require(view, &member)?;
    }
    Ok(Next::Pass)
}

/// Whether the standbys among `ready` let the new primary start with the planned durability.
fn has_standbys(
    view: &ClusterView,
    upgrade: &Upgrade,
    ready: &BTreeMap<MemberName, Incarnation>,
) -> bool {
    let planned = upgrade.spec.relinked.iter();
    let planned = planned.filter(|name| view.state.sync_priority(name) > 0);
    let needed = planned
        .clone()
        .count()
        .min(view.state.settings.wanted_k() as usize);
    planned.filter(|name| ready.contains_key(*name)).count() >= needed
}

fn stopping(view: &ClusterView, upgrade: &Upgrade) -> Result<Next, String> {
    let spec = &upgrade.spec;
    let ended = view.state.latest_epoch.as_ref();
    let cause = ended.and_then(|it| it.ended_because.as_ref());
    if let Some(cause) = cause.filter(|cause| **cause != Cause::Upgrade) {
        return Err(format!(
            "the primary did not shut down as planned: {}",
            cause.describe()
        ));
    }
    let seal = |name: &MemberName| {
        let report = view.fresh(name)?;
        let seal = report
            .seal
            .as_ref()
            .filter(|it| it.target == spec.epoch.next())?;
        let is_complete = match &report.postgres {
            PostgresStatus::Stopped(stopped) if *name == spec.source => {
                stopped.clean && !stopped.was_in_recovery
            }
            PostgresStatus::Standby(standby) => {
                *name != spec.source && standby.replayed == seal.end
            }
            _ => false,
        };
        is_complete.then_some(seal)
    };
    let is_released = ended.is_some_and(|it| it.phase == Phase::Released);
    let end = seal(&spec.source).filter(|_| is_released);
    let end = end.map(|seal| (seal.timeline, seal.end));
    let seals = view.state.databases().filter_map(|(name, _)| seal(name));
    let holders: BTreeMap<_, _> = seals
        .filter(|seal| Some((seal.timeline, seal.end)) == end)
        .map(|seal| (seal.member.clone(), seal.incarnation))
        .collect();
    let planned: BTreeSet<_> = spec
        .relinked
        .iter()
        .chain([&spec.source, &spec.keeper])
        .collect();
    let missing = planned
        .into_iter()
        .filter(|name| !holders.contains_key(*name));
    let missing: Vec<_> = missing.cloned().collect();
    let is_enough = holders.contains_key(&spec.keeper) && has_standbys(view, upgrade, &holders);
    if is_enough && (missing.is_empty() || view.ended_age >= view.state.settings.seal_patience()) {
        return Ok(Next::Then(UpgradeCommand::Stopped(holders)));
    }
    missing.iter().try_for_each(|name| require(view, name))?;
    match missing.first() {
        Some(name) if view.stalled_for(view.ended_age, &missing) >= SEAL_LIMIT => {
            Err(format!("{name} did not reach the shutdown checkpoint"))
        }
        _ => Ok(Next::Wait(missing)),
    }
}

fn relinking(view: &ClusterView, upgrade: &Upgrade) -> Result<Next, String> {
    let spec = &upgrade.spec;
    let mut awaited = BTreeSet::new();
    for name in [&spec.source, &spec.keeper] {
        require(view, name)?;
        awaited.extend(view.fresh(name).is_none().then_some(name));
    }
    // Clients are waiting, so progress extends the wait only if the upgrade would otherwise fail.
    let has_enough = has_standbys(view, upgrade, &upgrade.copies);
    awaited.extend(spec.relinked.iter().filter(|name| {
        upgrade.holders.contains_key(*name)
            && !upgrade.copies.contains_key(*name)
            && !upgrade.declined.contains_key(*name)
            && require(view, name).is_ok()
            && view.stalled_for(view.upgrade_age, (!has_enough).then_some(*name)) < STEP_LIMIT
    }));
    if !awaited.is_empty() {
        return Ok(Next::Wait(awaited.into_iter().cloned().collect()));
    }
    if has_enough {
        return Ok(Next::Then(UpgradeCommand::Switch));
    }
    Err(match upgrade.declined.first_key_value() {
        Some((name, why)) => format!("{name} could not link its files: {why}"),
        None => "a standby that was to link its files became unreachable".to_owned(),
    })
}

fn starting(view: &ClusterView, upgrade: &Upgrade) -> Next {
    // Attempts that fail and start over are not progress.
    let is_first_attempt = |name: &&MemberName| {
        let report = view.fresh(name);
        view.state.epoch() <= upgrade.spec.epoch.next()
            && report.is_none_or(|it| !it.health.fails(Code::LastAction))
    };
    let members = upgrade.copies.keys().filter(is_first_attempt);
    if view.stalled_for(view.upgrade_age, members) < START_LIMIT || cannot_undo(view).is_some() {
        return Next::Pass;
    }
    Next::Then(UpgradeCommand::Undo {
        cause: format!(
            "the new version did not admit clients within {} s",
            START_LIMIT.as_secs()
        ),
        discards_commits: false,
    })
}

/// No client has used the old version yet, so giving up the undo loses nothing.
fn reverting(view: &ClusterView, upgrade: &Upgrade) -> Next {
    let is_lost = |name: &MemberName| match view.fresh(name) {
        Some(_) => !has_old_data(view, upgrade, name) || view.state.never_promoted(name).is_some(),
        None => view.silent_for(name) >= SILENCE_LIMIT,
    };
    if view.upgrade_age < KEEPER_LIMIT
        || !upgrade.holders.keys().all(is_lost)
        || cannot_redo(view).is_some()
    {
        return Next::Pass;
    }
    Next::Then(UpgradeCommand::Redo {
        cause: format!(
            "the undo failed, because {} is unreachable or has lost the old data",
            upgrade.spec.keeper
        ),
        discards_commits: false,
    })
}

/// Why the cluster cannot return to the new version now.
pub fn cannot_redo(view: &ClusterView) -> Option<String> {
    let state = view.state;
    let Some(upgrade) = state.redo_target().and(state.upgrades.latest.as_ref()) else {
        return Some("there is no undo that can be reversed".to_owned());
    };
    if let Some(epoch) = state.granted() {
        return Some(format!(
            "{} is the primary, so the old data is not lost",
            epoch.holder
        ));
    }
    let promotable = state
        .databases()
        .filter(|(name, _)| state.never_promoted(name).is_none());
    let reports: Vec<_> = promotable
        .filter_map(|(name, _)| view.fresh(name))
        .collect();
    let sealed = reports
        .iter()
        .find(|it| it.seal.is_some() && it.system_identifier == state.system_identifier);
    if let Some(report) = sealed.filter(|_| upgrade.stage == UpgradeStage::Undone) {
        return Some(format!(
            "{} has a copy of the old version; use `clusterctl failover`",
            report.member
        ));
    }
    let kept = Some(upgrade.undo_id());
    reports
        .iter()
        .all(|it| it.health.restore.keeps_previous_data != kept)
        .then(|| {
            "no reachable member that may be promoted has the data of the new version".to_owned()
        })
}

/// Whether the member has the old data with every commit, moved aside or still in place.
fn has_old_data(view: &ClusterView, upgrade: &Upgrade, member: &MemberName) -> bool {
    let report = view.fresh(member).zip(upgrade.holders.get(member));
    report.is_some_and(|(report, incarnation)| {
        report.incarnation == Some(*incarnation)
            || report.health.restore.keeps_previous_data.as_ref() == Some(&upgrade.id)
    })
}

/// Why the upgrade cannot be undone now. Without the old data, an undo would leave nothing to run.
pub fn cannot_undo(view: &ClusterView) -> Option<String> {
    let upgrade = view.state.upgrades.latest.as_ref()?;
    let has_switched = matches!(
        upgrade.stage,
        UpgradeStage::Starting | UpgradeStage::Unconfirmed
    );
    let keeper = &upgrade.spec.keeper;
    let report = view.fresh(keeper);
    if report.is_some_and(|it| it.health.fails(Code::UndoBinaries)) {
        let from = upgrade.spec.from;
        return Some(format!(
            "PostgreSQL {from} is no longer installed on {keeper}, which has the old data"
        ));
    }
    // Files that are shared with the new database change as soon as it is promoted.
    let can_promote = |name: &&MemberName| {
        let is_shared = upgrade.copies.contains_key(*name) && *name != keeper;
        (!is_shared || view.state.is_new_generation()) && view.state.never_promoted(name).is_none()
    };
    let mut holders = upgrade.holders.keys().filter(can_promote);
    (has_switched && !holders.any(|name| has_old_data(view, upgrade, name))).then(|| {
        format!(
            "no reachable member that may be promoted has the old data; {keeper} was to keep it"
        )
    })
}

/// The members that have yet to start on the data that a redo has made valid again.
fn returning_members(view: &ClusterView, upgrade: &Upgrade) -> Vec<MemberName> {
    let reports = view
        .state
        .databases()
        .filter_map(|(name, _)| view.fresh(name));
    let returning = reports.filter(|it| {
        let is_in_place = it.system_identifier == view.state.system_identifier;
        it.health.restore.keeps_previous_data == Some(upgrade.undo_id())
            || it.busy.is_some()
            || is_in_place && it.seal.is_none()
    });
    returning.map(|it| it.member.clone()).collect()
}

/// What the next grant waits for.
pub fn awaited(view: &ClusterView) -> Option<Reason> {
    let upgrade = view.state.upgrades.latest.as_ref()?;
    let waits = |members| Reason::UpgradeWaits(upgrade.stage.into(), members);
    if upgrade.stage.holds_grants() {
        return Some(waits(Vec::new()));
    }
    let is_new_generation = view.state.is_new_generation();
    let (copies, is_new) = match upgrade.stage {
        UpgradeStage::Unconfirmed if is_new_generation && view.upgrade_age < SEAL_LIMIT => {
            let members = returning_members(view, upgrade);
            return (!members.is_empty()).then(|| waits(members));
        }
        UpgradeStage::Starting if is_new_generation => (&upgrade.copies, true),
        UpgradeStage::Reverting if is_new_generation => (&upgrade.holders, false),
        // The source must start again first. It would lose its logical slots and unlogged tables in
        // a failover, and need a rewind, because `pg_upgrade` has extended its WAL.
        UpgradeStage::Failed | UpgradeStage::Cancelled
            if view.state.epoch() == upgrade.spec.epoch =>
        {
            (&upgrade.holders, false)
        }
        _ => return None,
    };
    if view.upgrade_age >= SEAL_LIMIT {
        return None;
    }
    // The first synchronous quorum names only sealed members.
    let is_coming = |(name, incarnation): &(&MemberName, &Incarnation)| {
        let Some(report) = view.fresh(name) else {
            return view.silent_for(name) < view.times.lease;
        };
        let described = view.state.members.get(*name).and_then(|it| it.incarnation);
        let is_sealed = report.seal.as_ref().is_some_and(|seal| {
            seal.incarnation == **incarnation
                && (seal.is_running || view.state.would_continue(seal, &report.postgres))
                && described == Some(seal.incarnation)
        });
        !is_sealed
            && !report.health.fails(Code::LastAction)
            && (is_new || has_old_data(view, upgrade, name))
    };
    let members = copies
        .iter()
        .filter(is_coming)
        .map(|(name, _)| name.clone());
    let members: Vec<_> = members.collect();
    (!members.is_empty()).then(|| waits(members))
}
