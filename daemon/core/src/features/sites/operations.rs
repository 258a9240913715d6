//! Open changes of this site's role.

use super::state::{DemotionStage, Handoff, HandoffStep};
use crate::base::operation::{HandoffPhase, Operation, OperationKind as Kind};
use crate::cluster::state::ClusterState;

impl ClusterState {
    /// The latest handoff, unless the site has been demoted since its promotion.
    pub fn current_handoff(&self) -> Option<&Handoff> {
        let is_passive = self.settings.standby_cluster.is_some();
        let handoff = self.site.handoff.as_ref();
        handoff.filter(|handoff| !(is_passive && handoff.is_done(HandoffStep::Promotion)))
    }
}

pub(crate) fn demotion(state: &ClusterState) -> Option<Operation> {
    let demotion = state.site.demotion.as_ref()?;
    let next = match demotion.stage {
        DemotionStage::Preparing => "wait for the other site to catch up",
        DemotionStage::Stopping => "wait for the primary to stop",
        DemotionStage::Stopped { .. } => "wait for the other site to receive all WAL",
        DemotionStage::Offered { .. } => "wait for the other site to take over or refuse",
        DemotionStage::Completed { .. } | DemotionStage::Aborted { .. } => return None,
    };
    let text = if demotion.is_switchover {
        format!("site switchover to {}", demotion.to)
    } else {
        format!("demotion to a standby cluster of {}", demotion.to)
    };
    let stage = (&demotion.stage).into();
    let operation = Operation::new(Kind::Demotion, &demotion.id, text, stage, next);
    let operation = operation.started(&demotion.by, demotion.at_unix_ms);
    Some(operation.cancellable(true))
}

pub(crate) fn promotion(state: &ClusterState) -> Option<Operation> {
    let id = &state.site.promotion.as_ref()?.id;
    let next = "wait for a member to accept writes (see `clusterctl explain`)";
    let is_handoff = state.site.confirmation().is_some();
    (!is_handoff).then(|| Operation::new(Kind::Promotion, id, "site promotion", "promoting", next))
}

pub(crate) fn handoff(state: &ClusterState) -> Option<Operation> {
    let handoff = state.current_handoff()?;
    let phase = match handoff.confirmation {
        _ if handoff.is_done(HandoffStep::Promotion) => HandoffPhase::Promoted,
        Some(_) => HandoffPhase::Confirmed,
        None => HandoffPhase::Unconfirmed,
    };
    let mut steps = HandoffStep::ALL.into_iter();
    let running = steps.find(|step| handoff.is_running(*step));
    let step = running.or(handoff.next_step())?;
    let next = match running {
        Some(_) => format!("wait for the {step} (see `clusterctl handoff status`)"),
        None => format!("run `{}`", step.command()),
    };
    let is_granted = state.site.promotion.is_some() && state.standby_leader.is_none();
    let kind = Kind::Handoff(phase);
    let text = if handoff.is_completion() {
        "completion of the site promotion"
    } else {
        "handoff"
    };
    let operation = Operation::new(kind, &handoff.id, text, step.into(), next)
        .started(&handoff.by, handoff.at_unix_ms)
        .awaiting_operator(running.is_none());
    Some(operation.cancellable(phase != HandoffPhase::Promoted && !is_granted))
}
