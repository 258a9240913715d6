//! Open requests, pauses, schedules, maintenance, and a stop of the whole cluster.

use super::state::request::{Request, RequestKind, Step};
use super::state::shutdown::{Shutdown, ShutdownStage};
use crate::base::EpochState;
use crate::base::operation::{Operation, OperationKind as Kind};
use crate::cluster::state::ClusterState;

pub(crate) fn requests(state: &ClusterState) -> impl Iterator<Item = Operation> {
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

pub(crate) fn planned(state: &ClusterState) -> impl Iterator<Item = Operation> {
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

impl ClusterState {
    /// The stop of the whole cluster, until it is started. Its members are those with the last WAL.
    pub fn open_shutdown(&self) -> Option<Operation> {
        let shutdown = self.shutdown.as_ref()?;
        let (stage, next) = match (shutdown.stage, &shutdown.problem) {
            (ShutdownStage::Primary, _) => (
                "stopping-primary",
                "wait for the primary to shut down, or run `clusterctl start`".to_owned(),
            ),
            (ShutdownStage::Standbys, _) => (
                "stopping-standbys",
                "wait for the standbys to shut down, or run `clusterctl start`".to_owned(),
            ),
            (ShutdownStage::Stopped, None) => {
                (Shutdown::VERIFIED, "run `clusterctl start`".to_owned())
            }
            (ShutdownStage::Stopped, Some(problem)) => (
                Shutdown::UNVERIFIED,
                format!("run `clusterctl start`, preferably with every member, because {problem}"),
            ),
        };
        let operation = Operation::new(Kind::Stop, "stop", "stop of the cluster", stage, next)
            .started(&shutdown.by, shutdown.at_unix_ms)
            .on(self.final_wal.iter().flat_map(|wal| &wal.members))
            .awaiting_operator(shutdown.stage == ShutdownStage::Stopped);
        Some(operation)
    }

    /// The epoch whose primary has shut down for the open stop. Only its release has such a cause.
    pub fn stopped_epoch(&self) -> Option<&EpochState> {
        let ended = self.own_epoch_state()?;
        let is_shut_down = ended.ended_because.as_ref()?.is_shutdown();
        (is_shut_down && self.shutdown.is_some()).then_some(ended)
    }

    /// Whether the cluster has no primary on purpose, and gets none until it is started.
    pub fn is_stopped(&self) -> bool {
        let is_passive = self.settings.standby_cluster.is_some() && self.granted().is_none();
        self.stops_standbys()
            || self.stopped_epoch().is_some()
            || self.shutdown.is_some() && is_passive
    }

    /// Whether no member may run PostgreSQL.
    pub fn stops_standbys(&self) -> bool {
        let shutdown = self.shutdown.as_ref();
        shutdown.is_some_and(|it| it.stage != ShutdownStage::Primary)
    }
}
