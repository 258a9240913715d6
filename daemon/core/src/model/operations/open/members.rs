//! Open requests, planned work, and changes of the members and their certificates.

use super::{Operation, OperationKind as Kind};
use crate::model::operations::request::Step;
use crate::model::{ClusterState, Request, RequestKind};

pub(super) fn requests(state: &ClusterState) -> impl Iterator<Item = Operation> {
    let open = state.open_requests().into_iter();
    open.filter_map(|open| request(state, open))
}

fn request(state: &ClusterState, request: &Request) -> Option<Operation> {
    let member = request.target().or(request.kind.named_member());
    let name = member.map_or("the best standby", |name| name.as_str());
    let (kind, text) = match request.kind {
        RequestKind::Switchover { .. } => (Kind::Switchover, format!("switchover to {name}")),
        RequestKind::Failover { .. } => (Kind::Failover, format!("failover to {name}")),
        RequestKind::Restart { .. } => (Kind::Restart, format!("restart of {name}")),
        RequestKind::RestartPending => (Kind::RollingRestart, "rolling restart".to_owned()),
        RequestKind::Reload { .. } => (Kind::Reload, format!("reload on {name}")),
        RequestKind::Reinit { .. } => (Kind::Reinit, format!("reinit of {name}")),
    };
    let executor = request.kind.executor();
    let (stage, awaited) = match &request.step {
        Step::Accepted => match executor.and_then(|name| state.next_request_of(name)) {
            Some(first) if first.id != request.id => {
                ("queued", format!("request {} to end", first.id))
            }
            Some(_) => ("accepted", format!("{name} to complete it")),
            None => ("accepted", "the Raft leader to start it".to_owned()),
        },
        Step::Prepare { to } => ("prepare", format!("{to} to have every logical slot")),
        Step::Drain { to } => ("drain", format!("{to} to receive all WAL")),
        Step::Rolling { member, .. } => ("rolling", format!("{member} to restart")),
        Step::Moving { to } => ("moving", format!("{to} to accept writes")),
        Step::Ended(_) => return None,
    };
    let operation = Operation::new(
        kind,
        &request.id,
        text,
        stage,
        format!("wait for {awaited}"),
    );
    let operation = operation.started(&request.by, request.at_unix_ms);
    Some(operation.on(member).cancellable(true))
}

pub(super) fn quorum_recovery(state: &ClusterState) -> Option<Operation> {
    let (recovery, _) = state.open_recovery()?;
    let next = "wait for a survivor to be promoted (see `clusterctl explain`)";
    let (kind, id) = (Kind::QuorumRecovery, recovery.generation);
    // A standby cluster promotes nobody, so its recovery ends when the new Raft group forms.
    let is_active = state.settings.standby_cluster.is_none();
    is_active.then(|| Operation::new(kind, id, "quorum recovery", "promoting", next))
}

pub(super) fn ca_rotation(state: &ClusterState) -> Option<Operation> {
    let tls = &state.security.tls;
    let (new, stage, next) = match (&tls.next, &tls.previous) {
        (Some(next), _) => (
            next,
            "trusted",
            "give every client the output of `clusterctl tls ca`, then run `clusterctl tls \
             rotate-ca --sign`",
        ),
        (None, Some(_)) => (
            tls.signing.as_ref()?,
            "signing",
            "issue new client certificates, then run `clusterctl tls rotate-ca --finish`",
        ),
        (None, None) => return None,
    };
    let operation = Operation::new(Kind::CaRotation, &new.id, "CA rotation", stage, next);
    Some(operation.awaiting_operator(true))
}

pub(super) fn joins(state: &ClusterState) -> impl Iterator<Item = Operation> {
    let joining = state.members.iter().filter(|(_, it)| it.joining.is_some());
    joining.map(|(name, _)| {
        let (id, text) = (format!("join-{name}"), format!("join of {name}"));
        let next = format!(
            "wait for clusterd on {name} to catch up, or run `clusterctl members remove {name}`"
        );
        Operation::new(Kind::MemberJoin, id, text, "joining", next).on([name])
    })
}

pub(super) fn planned(state: &ClusterState) -> impl Iterator<Item = Operation> {
    let pause = state.pause.iter().map(|pause| {
        let next = match state.last_primary {
            Some(_) => {
                "the cluster is dissolved; run `clusterctl unmanage --standby` on each standby"
            }
            None => "run `clusterctl resume`",
        };
        Operation::new(Kind::Pause, "pause", "pause", "paused", next)
            .started(&pause.by, pause.at_unix_ms)
            .awaiting_operator(true)
    });
    let maintenance = state.maintenance.iter().map(|(name, window)| {
        let id = format!("maintenance-{name}");
        let text = format!("maintenance of {name}");
        let next = format!("wait for it to expire, or run `clusterctl maintenance off {name}`");
        Operation::new(Kind::Maintenance, id, text, "active", next)
            .started(&window.by, window.since_unix_ms)
            .on([name])
    });
    let schedules = state.schedules.iter().map(|schedule| {
        let text = schedule.work.to_string();
        let next = format!("wait until {}", schedule.due.text);
        Operation::new(Kind::Schedule, &schedule.id, text, "scheduled", next)
            .started(&schedule.by, schedule.at_unix_ms)
            .on(schedule.work.members())
            .cancellable(true)
    });
    pause.chain(maintenance).chain(schedules)
}
