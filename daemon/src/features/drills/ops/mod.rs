//! Starts, lists and cancels drills.

mod failover;
pub(crate) mod runner;

use cluster_core::cluster::command::COMMAND_VERSION;
use cluster_core::cluster::conflicts;
use cluster_core::features::drills::commands::DrillCommand;
use cluster_core::features::drills::leader::plan;
use cluster_core::features::drills::state::{Drill, DrillFault, DrillKind, DrillRequest};
use cluster_core::{ClusterState, Command, StampedCommand, apply};
use cluster_proto::v1;

use super::wire::encode;
use crate::api::error::OpError;
use crate::api::handle::ClusterHandle;
use crate::fencing::lease::LeaseView;
use crate::peer::messages::ProposeError;
use crate::reconcile::local_status::LocalStatus;
use crate::sys::limits;

/// The longest actor or reason, in bytes.
const TEXT_LIMIT: usize = 1000;

/// Starts a drill and returns its record, without waiting for the result. A dry run returns the
/// record that the drill would get.
pub(crate) async fn start(
    cluster: &ClusterHandle,
    lease: &dyn LeaseView,
    message: v1::StartDrillRequest,
) -> Result<v1::Drill, OpError> {
    let status = cluster.local_status();
    let is_dry_run = message.dry_run;
    let request = parse(message, &status.state)?;
    let begin = status.with_view(lease.now(), |view| {
        let conflict = conflicts::obstacle(view.state, request.kind.into(), None);
        let planned = conflict.map_or_else(|| plan(view, &request), Err);
        let begin = planned.map_err(|cause| {
            OpError::Refused(format!("the {} cannot start: {cause}", request.title()))
        })?;
        Ok::<_, OpError>(Command::Drill(Box::new(begin)))
    })?;
    if is_dry_run {
        return preview(&status, begin);
    }
    cluster.propose(begin).await?;
    let is_new = |drill: &Drill| drill.index > status.applied_index && drill.request == request;
    applied(cluster, is_new).await
}

/// The ended drills, oldest first, and then the running one.
pub(crate) fn list(cluster: &ClusterHandle) -> Vec<v1::Drill> {
    let status = cluster.local_status();
    status.state.drills.all().map(encode).collect()
}

/// Ends the running drill as failed, and returns its record.
pub(crate) async fn cancel(cluster: &ClusterHandle, by: String) -> Result<v1::Drill, OpError> {
    check_length("by", &by)?;
    let status = cluster.local_status();
    let Some(index) = status
        .state
        .drills
        .running
        .as_ref()
        .map(|drill| drill.index)
    else {
        return Err(OpError::Refused("no drill is running".to_owned()));
    };
    let cancel = DrillCommand::Cancel { drill: index, by };
    cluster.propose(Command::Drill(Box::new(cancel))).await?;
    let has_ended = |drill: &Drill| drill.index == index && drill.result.is_some();
    applied(cluster, has_ended).await
}

fn parse(message: v1::StartDrillRequest, state: &ClusterState) -> Result<DrillRequest, OpError> {
    check_length("by", &message.by)?;
    check_length("reason", &message.reason)?;
    let kind = message.kind.parse::<DrillKind>();
    let kind = kind.map_err(|error| OpError::invalid(error.to_string()))?;
    let fault = message.fault.as_deref().map(str::parse::<DrillFault>);
    let fault = (fault.transpose()).map_err(|error| OpError::invalid(error.to_string()))?;
    let is_failover = kind == DrillKind::Failover;
    if !is_failover && (fault.is_some() || message.accept_data_loss) {
        let text = "fault and accept_data_loss apply only to a failover drill";
        return Err(OpError::invalid(text));
    }
    let default_fault = state.settings.recovery.failover_drill_fault;
    Ok(DrillRequest {
        kind,
        fault: is_failover.then_some(fault.unwrap_or(default_fault)),
        accepts_data_loss: message.accept_data_loss,
        by: message.by,
        reason: message.reason,
        due_unix_ms: None,
    })
}

fn check_length(field: &str, text: &str) -> Result<(), OpError> {
    if text.len() > TEXT_LIMIT {
        let problem = format!("{field}: longer than {TEXT_LIMIT} bytes");
        return Err(OpError::invalid(problem));
    }
    Ok(())
}

fn preview(status: &LocalStatus, begin: Command) -> Result<v1::Drill, OpError> {
    let mut state = (*status.state).clone();
    let stamp = StampedCommand {
        version: COMMAND_VERSION,
        at_unix_ms: 0,
        command: begin,
    };
    apply(&mut state, status.applied_index + 1, &stamp).map_err(ProposeError::Rejected)?;
    let drill = state.drills.running.ok_or(ProposeError::Unknown)?;
    Ok(v1::Drill {
        id: 0,
        outcome: "planned".to_owned(),
        ..encode(&drill)
    })
}

/// Waits until this member's state has a drill that matches.
async fn applied(
    cluster: &ClusterHandle,
    matches: impl Fn(&Drill) -> bool,
) -> Result<v1::Drill, OpError> {
    let deadline = tokio::time::Instant::now() + limits::APPLY;
    let mut updates = cluster.subscribe();
    loop {
        let status = std::sync::Arc::clone(&updates.borrow_and_update());
        let found = status.state.drills.all().rfind(|drill| matches(drill));
        if let Some(drill) = found {
            return Ok(encode(drill));
        }
        let changed = tokio::time::timeout_at(deadline, updates.changed()).await;
        if !matches!(changed, Ok(Ok(()))) {
            return Err(ProposeError::Unknown.into());
        }
    }
}
