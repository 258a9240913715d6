//! The gRPC service for cluster snapshots.

use std::pin::Pin;

use cluster_core::{Snapshot, SnapshotId};
use cluster_proto::v1;
use futures_util::{Stream, StreamExt};
use tonic::{Request, Response, Status};

use super::ops::{CreateSnapshot, FileUnavailable, begin, cancel, local_file_size, read};
use crate::api::access::attributed;
use crate::api::grpc::ApiState;
use crate::reconcile::local_status::LocalStatus;

type Chunks = Pin<Box<dyn Stream<Item = Result<v1::SnapshotChunk, Status>> + Send>>;

fn parse_id(text: &str) -> Result<SnapshotId, Status> {
    text.parse()
        .map_err(|error: cluster_core::base::ids::InvalidName| {
            Status::invalid_argument(error.to_string())
        })
}

/// Converts a snapshot to its protobuf form.
fn message(local_status: &LocalStatus, id: &SnapshotId, snapshot: &Snapshot) -> v1::Snapshot {
    let (status, reason) = snapshot.status();
    let members = snapshot.asked.iter().map(|name| {
        let (status, reason) = snapshot.status_of(name);
        v1::SnapshotMember {
            name: name.to_string(),
            status: status.as_str().to_owned(),
            why: reason.unwrap_or_default().to_owned(),
        }
    });
    let backup_member = local_status.state.members.get(&snapshot.backup_member);
    let backup_member = backup_member
        .map(|member| member.addresses.clone())
        .unwrap_or_default();
    v1::Snapshot {
        id: id.to_string(),
        status: status.as_str().to_owned(),
        why: reason.unwrap_or_default().to_owned(),
        by: cluster_core::base::text::shortened(&snapshot.by),
        at_unix_ms: snapshot.at_unix_ms,
        taker: snapshot.backup_member.to_string(),
        taker_peer: backup_member.peer,
        taker_http: backup_member.http,
        epoch: snapshot.epoch.0,
        recipients: snapshot.recipients.clone(),
        members: members.collect(),
        file: snapshot.file().map(|file| v1::SnapshotFile {
            bytes: file.bytes,
            sha256: file.sha256.clone(),
            timeline: file.timeline.0,
            start: file.start.to_string(),
            end: file.end.to_string(),
            major: file.major,
        }),
    }
}

#[tonic::async_trait]
impl v1::snapshots_server::Snapshots for ApiState {
    async fn create(
        &self,
        request: Request<v1::CreateSnapshotRequest>,
    ) -> Result<Response<v1::Snapshot>, Status> {
        let params = attributed(request, |message| &mut message.by);
        let snapshot_request = CreateSnapshot {
            member: Some(params.member),
            recipients: params.recipients,
            plain: params.plain,
            by: params.by,
        };
        match begin(
            &self.cluster,
            &self.snapshots,
            self.lease.now(),
            snapshot_request,
        )
        .await
        {
            Ok((id, snapshot)) => Ok(Response::new(message(
                &self.cluster.local_status(),
                &id,
                &snapshot,
            ))),
            Err(error) => Err(error.into()),
        }
    }

    async fn cancel(
        &self,
        request: Request<v1::CancelSnapshotRequest>,
    ) -> Result<Response<v1::CancelSnapshotReply>, Status> {
        let message = attributed(request, |message| &mut message.by);
        cancel(&self.cluster, parse_id(&message.id)?, &message.by).await?;
        Ok(Response::new(v1::CancelSnapshotReply {}))
    }

    async fn get(
        &self,
        request: Request<v1::GetSnapshotRequest>,
    ) -> Result<Response<v1::Snapshot>, Status> {
        let id = parse_id(&request.into_inner().id)?;
        let local_status = self.cluster.local_status();
        match local_status.state.snapshots.get(&id) {
            Some(snapshot) => Ok(Response::new(message(&local_status, &id, snapshot))),
            None => Err(Status::not_found(format!("snapshot {id} does not exist"))),
        }
    }

    async fn list(
        &self,
        _request: Request<v1::ListSnapshotsRequest>,
    ) -> Result<Response<v1::ListSnapshotsReply>, Status> {
        let local_status = self.cluster.local_status();
        let mut all: Vec<_> = local_status.state.snapshots.iter().collect();
        all.sort_by_key(|(_, snapshot)| std::cmp::Reverse(snapshot.index));
        let origin = local_status.state.origin.as_ref();
        Ok(Response::new(v1::ListSnapshotsReply {
            snapshots: all
                .into_iter()
                .map(|(id, snapshot)| message(&local_status, id, snapshot))
                .collect(),
            origin: origin.map(|origin| v1::SnapshotOrigin {
                snapshot: origin.snapshot.to_string(),
                cluster_id: origin.cluster.to_string(),
                generation: origin.generation.0,
                epoch: origin.epoch.0,
                timeline: origin.timeline.0,
                end: origin.end.to_string(),
            }),
        }))
    }

    type DownloadStream = Chunks;

    async fn download(
        &self,
        request: Request<v1::DownloadSnapshotRequest>,
    ) -> Result<Response<Chunks>, Status> {
        let id = parse_id(&request.into_inner().id)?;
        let bytes = match local_file_size(&self.cluster.local_status(), &id) {
            Ok(bytes) => bytes,
            Err(FileUnavailable::Missing(reason)) => return Err(Status::not_found(reason)),
            Err(FileUnavailable::Elsewhere(name, _)) => {
                return Err(Status::failed_precondition(format!(
                    "the file of snapshot {id} is stored on {name}"
                )));
            }
        };
        let failed = |error: std::io::Error| {
            Status::data_loss(format!("could not read snapshot {id}: {error}"))
        };
        let content = read(&self.snapshots, &id, bytes).await.map_err(failed)?;
        let chunks = content.map(|chunk| match chunk {
            Ok(data) => Ok(v1::SnapshotChunk {
                data: data.to_vec(),
            }),
            Err(error) => Err(Status::data_loss(error.to_string())),
        });
        Ok(Response::new(Box::pin(chunks)))
    }
}
