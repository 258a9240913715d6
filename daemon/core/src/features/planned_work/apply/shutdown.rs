//! Stops and starts the whole cluster.

use crate::base::Rejected;
use crate::cluster::context::{Applied, EntryContext, record_action};
use crate::cluster::state::ClusterState;
use crate::features::history::entry::EventKind;
use crate::features::planned_work::commands::ShutdownCommand;
use crate::features::planned_work::state::shutdown::{FinalWal, Shutdown, ShutdownStage};

pub(crate) fn apply(
    state: &mut ClusterState,
    at: EntryContext,
    command: &ShutdownCommand,
) -> Result<Applied, Rejected> {
    match command {
        ShutdownCommand::Stop { by } => stop(state, at, by),
        ShutdownCommand::Checked { wal, problem } => {
            checked(state, wal.as_ref(), problem.as_deref())
        }
        ShutdownCommand::Stopped => stopped(state, at),
        ShutdownCommand::Start { by } => start(state, at, by),
    }
}

/// The conflict table has been checked.
fn stop(state: &mut ClusterState, at: EntryContext, by: &str) -> Result<Applied, Rejected> {
    if state.shutdown.is_some() {
        return Ok(Applied::Unchanged);
    }
    if state.activated_quorum().is_none() && state.settings.standby_cluster.is_none() {
        return Err(Rejected::Refused(
            "the cluster has no primary to stop cleanly (see `clusterctl status`)".to_owned(),
        ));
    }
    state.shutdown = Some(Shutdown {
        by: by.to_owned(),
        at_unix_ms: at.unix_ms,
        stage: ShutdownStage::Primary,
        problem: None,
    });
    let text = format!("by {by}");
    record_action(state, at, EventKind::ClusterStopping, Some(by), text);
    Ok(Applied::Changed)
}

fn checked(
    state: &mut ClusterState,
    wal: Option<&FinalWal>,
    problem: Option<&str>,
) -> Result<Applied, Rejected> {
    let stopped = state.stopped_epoch().map(|it| it.epoch);
    if !state.is_stopped() || wal.is_some_and(|wal| Some(wal.epoch) != stopped) {
        return Err(Rejected::InvalidState(
            "the primary has not shut down".to_owned(),
        ));
    }
    let shutdown = in_stage(state, ShutdownStage::Primary)?;
    shutdown.stage = ShutdownStage::Standbys;
    shutdown.problem = problem.map(str::to_owned);
    state.final_wal = wal.cloned();
    Ok(Applied::Changed)
}

fn stopped(state: &mut ClusterState, at: EntryContext) -> Result<Applied, Rejected> {
    let shutdown = in_stage(state, ShutdownStage::Standbys)?;
    shutdown.stage = ShutdownStage::Stopped;
    let (kind, text) = match shutdown.problem.clone() {
        Some(problem) => (EventKind::ClusterStoppedUnverified, problem),
        None => (
            EventKind::ClusterStopped,
            "PostgreSQL is stopped on every reachable member".to_owned(),
        ),
    };
    record_action(state, at, kind, None, text);
    Ok(Applied::Changed)
}

fn start(state: &mut ClusterState, at: EntryContext, by: &str) -> Result<Applied, Rejected> {
    if state.shutdown.is_none() {
        return Ok(Applied::Unchanged);
    }
    if state.pause.is_some() {
        return Err(Rejected::Refused(
            "the cluster is paused, so no server would start; run `clusterctl resume`".to_owned(),
        ));
    }
    state.shutdown = None;
    let text = format!("by {by}");
    record_action(state, at, EventKind::ClusterStarted, Some(by), text);
    Ok(Applied::Changed)
}

fn in_stage(state: &mut ClusterState, stage: ShutdownStage) -> Result<&mut Shutdown, Rejected> {
    let shutdown = state.shutdown.as_mut().filter(|it| it.stage == stage);
    shutdown.ok_or_else(|| Rejected::InvalidState("the stop is in another stage".to_owned()))
}
