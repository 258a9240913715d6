//! The leader's part of a stop of the whole cluster: it checks where the primary's last WAL is, and
//! only then lets the standbys stop.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::base::finding::Code;
use crate::base::{EpochState, MemberName, PostgresStatus, SealReport, WalEnd};
use crate::cluster::command::Command;
use crate::cluster::reason::Reason;
use crate::cluster::verdict::{Verdict, propose};
use crate::cluster::view::ClusterView;
use crate::features::membership::absent::Absent;
use crate::features::planned_work::commands::ShutdownCommand;
use crate::features::planned_work::state::shutdown::{FinalWal, ShutdownStage};

/// How long a reachable member may make no progress towards its end of WAL, as in a major upgrade.
const SEAL_LIMIT: Duration = Duration::from_secs(30);

/// Leader rule: advances the stop, once the primary has shut down.
pub fn advance(view: &ClusterView) -> Verdict {
    let state = view.state;
    let Some(shutdown) = state.shutdown.as_ref().filter(|_| state.is_stopped()) else {
        return Verdict::Pass;
    };
    // If the other site was promoted during the stop, the members no longer seal.
    let is_active = state.settings.standby_cluster.is_none();
    match (shutdown.stage, state.stopped_epoch().filter(|_| is_active)) {
        (ShutdownStage::Primary, Some(ended)) => check(view, ended),
        // A standby cluster has no WAL of its own.
        (ShutdownStage::Primary, None) => step(ShutdownCommand::Checked {
            wal: None,
            problem: None,
        }),
        (ShutdownStage::Standbys, _) => match awaited(view, |name| has_stopped(view, name)) {
            running if running.is_empty() => step(ShutdownCommand::Stopped),
            running => Verdict::Wait(Reason::ClusterStopping(running)),
        },
        (ShutdownStage::Stopped, _) => Verdict::Wait(Reason::ClusterStopped),
    }
}

fn step(command: ShutdownCommand) -> Verdict {
    let reason = Reason::ClusterStopping(Vec::new());
    propose(Command::Shutdown(command), reason)
}

/// The database members that are neither done nor down.
fn awaited(view: &ClusterView, is_done: impl Fn(&MemberName) -> bool) -> Vec<MemberName> {
    let down = Absent::lasting(view);
    let mut names: Vec<_> = view.state.databases().map(|it| it.0.clone()).collect();
    names.retain(|name| !down.contains(name) && !is_done(name));
    names
}

fn has_stopped(view: &ClusterView, name: &MemberName) -> bool {
    view.fresh(name).is_some_and(|report| {
        !report.postgres.is_running() && !matches!(report.postgres, PostgresStatus::Unknown { .. })
    })
}

fn seal_of<'a>(view: &'a ClusterView, name: &MemberName) -> Option<&'a SealReport> {
    let seal = view.fresh(name)?.seal.as_ref();
    seal.filter(|seal| seal.target == view.state.epoch().next())
}

/// Whether the stopped primary has archived all its WAL, once it has reported that.
fn is_archived(view: &ClusterView, ended: &EpochState) -> Option<bool> {
    let (epoch, is_complete) = view.fresh(&ended.holder)?.health.backups.final_archiving?;
    (epoch == ended.epoch).then_some(is_complete)
}

fn check(view: &ClusterView, ended: &EpochState) -> Verdict {
    let waiting = awaited(view, |name| {
        let lacks_data = view.fresh(name).is_some_and(|it| it.incarnation.is_none());
        let has_reported = *name != ended.holder || is_archived(view, ended).is_some();
        lacks_data || has_reported && seal_of(view, name).is_some()
    });
    if !waiting.is_empty() && view.stalled_for(view.ended_age, &waiting) < SEAL_LIMIT {
        return Verdict::Wait(Reason::ClusterStopping(waiting));
    }
    let wal = final_wal(view, ended);
    let problem = match &wal {
        Some(wal) => problem_with(view, ended, wal),
        None => Some(format!(
            "{} has not confirmed a clean shutdown, so it may have WAL that the standbys and the \
             archive lack",
            ended.holder
        )),
    };
    step(ShutdownCommand::Checked { wal, problem })
}

/// The primary's processes are gone and its seal is for the next epoch, so its WAL cannot grow.
fn final_wal(view: &ClusterView, ended: &EpochState) -> Option<FinalWal> {
    let is_clean = matches!(&view.fresh(&ended.holder)?.postgres,
        PostgresStatus::Stopped(stopped) if stopped.clean && !stopped.was_in_recovery);
    let own = seal_of(view, &ended.holder)?;
    let is_own = (own.incarnation, own.timeline) == (ended.incarnation, ended.timeline);
    let databases = view.state.databases();
    let seals: Vec<SealReport> = databases
        .filter_map(|(name, _)| seal_of(view, name).cloned())
        .collect();
    if !(is_clean && is_own && ended.is_activated && own.is_last(&seals)) {
        return None;
    }
    let mut wal = FinalWal {
        epoch: ended.epoch,
        end: WalEnd {
            timeline: own.timeline,
            lsn: own.end,
        },
        members: BTreeSet::new(),
        is_archived: with_unarchived_wal(view, ended).is_empty(),
    };
    let counts = |seal: &SealReport| wal.is_in(seal) && is_of_voter(view, seal);
    let complete = seals.into_iter().filter(counts);
    wal.members = complete.map(|seal| seal.member).collect();
    Some(wal)
}

/// Whether the sealed data belongs to the host that votes for its member. A joining host is part of
/// no majority yet, and a replaced one will not be again.
fn is_of_voter(view: &ClusterView, seal: &SealReport) -> bool {
    let reporter = view.fresh(&seal.member).map(|report| report.node);
    view.state.members.get(&seal.member).is_some_and(|member| {
        member.joining.is_none()
            && reporter == Some(member.node)
            && member.incarnation == Some(seal.incarnation)
    })
}

fn with_unarchived_wal(view: &ClusterView, ended: &EpochState) -> Vec<MemberName> {
    let is_behind = is_archived(view, ended) != Some(true);
    view.fresh_databases()
        .filter(|it| is_behind && it.member == ended.holder || it.health.fails(Code::UnarchivedWal))
        .map(|it| it.member.clone())
        .collect()
}

fn problem_with(view: &ClusterView, ended: &EpochState, wal: &FinalWal) -> Option<String> {
    let (members, databases) = (view.state.members.len(), view.state.databases().count());
    let mut problems = Vec::from_iter(wal.shortfall(members, databases));
    for member in with_unarchived_wal(view, ended) {
        problems.push(format!("{member} has WAL that is not archived"));
    }
    (!problems.is_empty()).then(|| problems.join("; "))
}

/// What an operator should know before the stop.
pub fn notes(view: &ClusterView, down: &Absent) -> Vec<String> {
    let (state, mut notes) = (view.state, Vec::new());
    if !down.is_empty() {
        notes.push(format!(
            "{down}; such a member gets no more WAL, and its PostgreSQL is stopped only when its \
             clusterd is back"
        ));
    }
    let primary = state.granted().and_then(|it| view.fresh(&it.holder));
    let archive = primary.and_then(|it| it.health.backups.archive.as_ref());
    if archive.is_some_and(|it| it.failure.is_some()) {
        notes.push("WAL archiving is failing, so the last WAL may not be archived".to_owned());
    }
    if state.settings.standby_cluster.is_some() {
        notes.push(
            "the source of this standby cluster must keep its WAL until the start".to_owned(),
        );
    } else if let Some(pairing) = &state.site.pairing {
        notes.push(format!(
            "the site {} is neither stopped nor promoted, and should be reachable at the start",
            pairing.other_name
        ));
    }
    notes
}
