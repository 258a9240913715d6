//! Builds the replies of the admin service.

use cluster_core::base::lease::BootTime;
use cluster_core::features::planned_work::state::request::Step;
use cluster_core::features::planned_work::state::shutdown::Shutdown;
use cluster_core::{RequestId, RequestKind};
use cluster_proto::v1;
use tonic::{Response, Status};

use crate::api::handle::{ClusterHandle, RequestProgress};
use crate::features::backups::jobs::base_backup::ListedBackups;
use crate::features::backups::wire::backup;
use crate::features::endpoint::dsn::DsnRole;
use crate::peer::wire;
use crate::reconcile::local_status::LocalStatus;

pub(super) fn changed(text: impl Into<String>) -> Response<v1::ChangeReply> {
    Response::new(v1::ChangeReply { text: text.into() })
}

pub(super) fn dsn(
    status: &LocalStatus,
    now: BootTime,
    role: &str,
) -> Result<Response<v1::Dsn>, Status> {
    let role = match role {
        "" | "any" => DsnRole::Any,
        "primary" => DsnRole::Primary,
        "replica" => DsnRole::Replica,
        "endpoint" => DsnRole::Endpoint,
        other => {
            return Err(Status::invalid_argument(format!(
                "role: invalid value `{other}`, expected any, primary, replica or endpoint"
            )));
        }
    };
    let dsn = role.dsn(status, now).ok_or_else(|| match role {
        DsnRole::Endpoint => Status::failed_precondition("the endpoint's pooler is not enabled"),
        _ if status.state.is_stopped() => Status::failed_precondition(Shutdown::REFUSAL),
        _ => Status::unavailable("no PostgreSQL server is available"),
    })?;
    Ok(Response::new(v1::Dsn {
        dsn: dsn.libpq(),
        requires_tls: dsn.requires_tls,
        servers: dsn.servers.iter().map(ToString::to_string).collect(),
        epoch: status.state.epoch().0,
        address: role.own_address(&status.state).map(|it| it.to_string()),
        members: role
            .members(status, now)
            .iter()
            .map(ToString::to_string)
            .collect(),
    }))
}

pub(super) fn backups(listing: ListedBackups) -> v1::ListBackupsReply {
    let sizes = listing.sizes.as_ref();
    let entries = listing.backups.iter().map(|entry| {
        let condition = listing.conditions.get(&entry.id);
        v1::Backup {
            condition: condition.map_or("unknown", |it| it.as_str()).to_owned(),
            condition_reason: condition
                .and_then(|it| it.reason())
                .unwrap_or_default()
                .to_owned(),
            stored_bytes: sizes.and_then(|it| it.backups.get(&entry.id).copied()),
            ..backup(entry)
        }
    });
    v1::ListBackupsReply {
        backups: entries.collect(),
        stored_wal_bytes: sizes.map(|it| it.wal),
        stored_bytes: sizes.map(|it| it.total),
        repository: listing.repository,
        not_read: listing.read_error,
    }
}

/// How often the step of a reinit is repeated, with the progress of its copy.
const COPY_INTERVAL: std::time::Duration = std::time::Duration::from_secs(1);

/// Streams the steps of a request until it ends, the client disconnects or the wait times out.
pub(super) async fn send_progress(
    cluster: ClusterHandle,
    kind: RequestKind,
    mut progress: RequestProgress,
    sender: tokio::sync::mpsc::Sender<Result<v1::AskProgress, Status>>,
) {
    let (mut copying, mut sent) = (None, None);
    loop {
        let request = tokio::select! {
                    request = progress.next() => request,
        () = tokio::time::sleep(COPY_INTERVAL), if copying.is_some() => copying.take(),
                    () = sender.closed() => return,
                };
        let Some(request) = request else {
            let text =
                "timed out; the operation may still be in progress (see `clusterctl status`)";
            let _ = sender.send(Err(Status::deadline_exceeded(text))).await;
            return;
        };
        let local_status = cluster.local_status();
        let (step, mut text) = wire::step(&request.step);
        let primary = local_status
            .state
            .granted()
            .and_then(|it| local_status.reports.get(&it.holder));
        let awaited = primary.and_then(|seen| {
            seen.report
                .health
                .endpoint
                .poolers
                .as_ref()?
                .awaited
                .as_ref()
        });
        if let Some(awaited) = awaited.filter(|_| request.target().is_some()) {
            text = format!("waiting for a pooled transaction ({awaited})");
        }
        let target = request.target().or_else(|| kind.named_member());
        let busy = target.and_then(|name| {
            let report = local_status.reports.get(name).map(|seen| &*seen.report);
            report
                .and_then(|report| report.busy.as_ref())
                .map(wire::busy)
        });
        let message = v1::AskProgress {
            request_id: request.id.to_string(),
            step: step.into(),
            to: target.map(ToString::to_string).unwrap_or_default(),
            text,
            notes: Vec::new(),
            epoch: local_status.state.epoch().0,
            busy,
            survey: Vec::new(),
        };
        let has_ended = matches!(request.step, Step::Ended(_));
        let is_reinit = matches!(kind, RequestKind::Reinit { .. });
        let is_new = sent.replace(message.clone()).as_ref() != Some(&message);
        if (is_new || is_reinit) && sender.send(Ok(message)).await.is_err() || has_ended {
            return;
        }
        copying = (is_reinit || request.target().is_some()).then_some(request);
    }
}

/// The first progress message of a request.
pub(super) fn accepted(
    cluster: &ClusterHandle,
    id: &RequestId,
    kind: &RequestKind,
    survey: Vec<v1::WalSource>,
) -> v1::AskProgress {
    v1::AskProgress {
        request_id: id.to_string(),
        step: v1::RequestStep::Accepted.into(),
        to: kind
            .named_member()
            .map(ToString::to_string)
            .unwrap_or_default(),
        epoch: cluster.local_status().state.epoch().0,
        survey,
        ..v1::AskProgress::default()
    }
}

/// The only message about a request that this member has carried out by itself.
pub(super) fn ended(request_id: String, result: Result<String, String>) -> v1::AskProgress {
    let (step, text) = match result {
        Ok(text) => (v1::RequestStep::Done, text),
        Err(text) => (v1::RequestStep::Failed, text),
    };
    v1::AskProgress {
        request_id,
        step: step.into(),
        text,
        ..v1::AskProgress::default()
    }
}
