//! The gRPC admin service used by `clusterctl`.
//!
//! Any member can serve a request; changes are forwarded to the Raft leader as ordinary proposals.

mod replies;
mod settings_reply;

use std::pin::Pin;
use std::time::Duration;

use cluster_core::{Assignment, RequestId, RequestKind};
use cluster_proto::v1;
use futures_util::Stream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::grpc_errors::{NO_REPOSITORY, invalid};
use super::options::VERSION;
use crate::api::access::attributed;
use crate::api::grpc::ApiState;
use crate::features::backups::grpc::create;
use crate::features::membership::local_control::Diagnostics;
use crate::features::membership::ops::members;
use crate::features::planned_work::ops::requests;
use crate::features::quorum_recovery::survey;
use crate::features::settings;
use crate::features::settings::ops::SettingsUpdate;
use crate::features::status::{cluster, explain, topology};
use crate::peer::wire;
use replies::{changed, send_progress};

/// Upper limit on the wait time that a client may request.
const MAX_WAIT: Duration = Duration::from_secs(24 * 3600);

type BackupStream = Pin<Box<dyn Stream<Item = Result<v1::Backup, Status>> + Send>>;
type ProgressStream = Pin<Box<dyn Stream<Item = Result<v1::AskProgress, Status>> + Send>>;

#[tonic::async_trait]
impl v1::admin_server::Admin for ApiState {
    async fn get_status(
        &self,
        request: Request<v1::GetStatusRequest>,
    ) -> Result<Response<v1::Status>, Status> {
        let local_status = self.cluster.local_status();
        let mut reply = cluster::build(&local_status, self.lease.as_ref(), self.forecast.as_ref());
        match super::gate::restriction(request.extensions()) {
            Some(why) => reply = crate::features::status::open_part::of(reply, why),
            None => reply.security_advice = self.local.security_advice(),
        }
        Ok(Response::new(reply))
    }

    async fn get_history(
        &self,
        request: Request<v1::GetHistoryRequest>,
    ) -> Result<Response<v1::History>, Status> {
        let local_status = self.cluster.local_status();
        let limit = match request.into_inner().limit {
            0 => usize::MAX,
            limit => limit as usize,
        };
        let all = &local_status.state.history;
        let changes = local_status.state.primary_changes();
        let entries = all[all.len().saturating_sub(limit)..]
            .iter()
            .map(|entry| wire::history(&entry.without_secrets(&local_status.state), &changes))
            .collect();
        Ok(Response::new(v1::History { entries }))
    }

    async fn explain(
        &self,
        request: Request<v1::ExplainRequest>,
    ) -> Result<Response<v1::Explanation>, Status> {
        let name = request.into_inner().member;
        let local_status = self.cluster.local_status();
        let status = cluster::build(&local_status, self.lease.as_ref(), self.forecast.as_ref());
        if !name.is_empty() {
            let member = status.members.iter().find(|member| member.name == name);
            let Some(member) = member else {
                let known: Vec<&str> = status
                    .members
                    .iter()
                    .map(|member| member.name.as_str())
                    .collect();
                return Err(Status::failed_precondition(format!(
                    "member {name} does not exist (members: {})",
                    known.join(", ")
                )));
            };
            let mut lines = explain::member(&status, member);
            lines.extend(explain::failed_checks(&status, &name));
            lines.extend(explain::limitations(&status, Some(&name)));
            return Ok(Response::new(v1::Explanation { lines }));
        }
        let lines = self
            .forecast
            .explain(&local_status)
            .into_iter()
            .map(|(code, text)| v1::explanation::Line { code, text })
            .chain(explain::limitations(&status, None))
            .collect();
        Ok(Response::new(v1::Explanation { lines }))
    }

    async fn get_dsn(&self, request: Request<v1::DsnRequest>) -> Result<Response<v1::Dsn>, Status> {
        let role = request.into_inner().role;
        replies::dsn(&self.cluster.local_status(), self.lease.now(), &role)
    }

    async fn get_version(
        &self,
        _request: Request<v1::VersionRequest>,
    ) -> Result<Response<v1::Version>, Status> {
        let local_status = self.cluster.local_status();
        Ok(Response::new(v1::Version {
            version: VERSION.to_owned(),
            member: local_status.me.to_string(),
            server_version: local_status.own.server_version,
        }))
    }

    async fn local_may_restart(
        &self,
        _request: Request<v1::LocalMayRestartRequest>,
    ) -> Result<Response<v1::LocalMayRestartReply>, Status> {
        let local_status = self.cluster.local_status();
        let all = topology::members(&local_status, self.lease.now());
        let (may, text) = topology::voters(&local_status, &all).may_restart();
        Ok(Response::new(v1::LocalMayRestartReply { may, text }))
    }

    async fn get_settings(
        &self,
        request: Request<v1::GetSettingsRequest>,
    ) -> Result<Response<v1::SettingsReply>, Status> {
        let is_admin = crate::api::access::may_see_secrets(request.extensions());
        Ok(Response::new(self.settings_reply(is_admin).await))
    }

    async fn change_settings(
        &self,
        request: Request<v1::ChangeSettingsRequest>,
    ) -> Result<Response<v1::ChangeSettingsReply>, Status> {
        let origin = crate::api::access::Origin::of(request.extensions());
        let v1::ChangeSettingsRequest {
            assignments,
            by,
            dry_run,
            replaces,
            expected_revision,
            restore_revision,
            accept_wal_loss,
        } = attributed(request, |message| &mut message.by);
        let assignments: Vec<Assignment> = assignments
            .into_iter()
            .map(|assignment| Assignment {
                key: assignment.key,
                value: assignment.value,
                member: (!assignment.member.is_empty()).then_some(assignment.member),
            })
            .collect();
        let update = match (restore_revision, replaces) {
            (Some(_), _) if !assignments.is_empty() => {
                return Err(Status::invalid_argument(
                    "assignments cannot be combined with a revision to restore",
                ));
            }
            (Some(revision), _) => SettingsUpdate::Restore(revision),
            (None, true) => SettingsUpdate::Replace(assignments),
            (None, false) => SettingsUpdate::Assign(assignments),
        };
        let by = match restore_revision {
            Some(revision) => format!("{by} (back to revision {revision})"),
            None => survey::with_consent(by, accept_wal_loss),
        };
        let now = self.lease.now();
        let validator = self.validator.as_ref();
        let mut planned = settings::ops::plan(
            &self.cluster,
            validator,
            now,
            &update,
            expected_revision,
            &by,
        )
        .await
        .map_err(|problems| Status::failed_precondition(problems.join("\n")))?;
        self.surveyor
            .review_promotion(&mut planned, accept_wal_loss)
            .await?;
        origin
            .check(
                &self.cluster.local_status().state.settings.security,
                &planned.next.security,
            )
            .map_err(Status::failed_precondition)?;
        let mut ineffective_on = Vec::new();
        if dry_run {
            settings::ops::dry_run(&self.cluster, validator, self.lease.as_ref(), &mut planned)
                .await?;
        } else {
            settings::ops::apply(&self.cluster, self.lease.as_ref(), &planned).await?;
            let change = &planned.server_change;
            let effect = change.confirm(&self.cluster, self.lease.as_ref()).await;
            planned.notes = [effect.obstacles, effect.notes, planned.notes].concat();
            ineffective_on = effect.ineffective_on;
        }
        Ok(Response::new(v1::ChangeSettingsReply {
            changes: planned.changes,
            lowers: planned.durability_reductions,
            weakens: planned.weakenings,
            notes: planned.notes,
            ineffective_on,
            settings: Some(wire::encode_settings(&planned.next)),
            revision: self.cluster.local_status().state.settings_revision(),
        }))
    }

    type AskStream = ProgressStream;

    async fn ask(
        &self,
        request: Request<v1::AskRequest>,
    ) -> Result<Response<Self::AskStream>, Status> {
        let params = attributed(request, |message| &mut message.by);
        let kind = wire::decode_kind(params.kind).map_err(invalid)?;
        let expected =
            wire::optional_name("expected_primary", &params.expected_primary).map_err(invalid)?;
        // The cluster state holds no requests for a witness. The id lets the client ask again.
        let (id, dry_run) = (&params.request_id, params.dry_run);
        if let RequestKind::Reload { member } = &kind
            && !id.is_empty()
            && let Some(result) = self.local.reload_witness(member, id, dry_run).await
        {
            let only = Ok(replies::ended(params.request_id, result));
            return Ok(Response::new(Box::pin(tokio_stream::once(only))));
        }
        let accepts_loss = params.accept_wal_loss;
        let survey = self
            .surveyor
            .review_request(id, &kind, accepts_loss)
            .await?;
        let id = requests::submit(
            &self.cluster,
            &params.request_id,
            kind.clone(),
            expected,
            survey::with_consent(params.by, accepts_loss),
            params.dry_run,
        )
        .await?;
        let first = replies::accepted(&self.cluster, &id, &kind, survey::encode(&survey));
        if params.dry_run || params.wait_ms == 0 {
            let mut notes = if params.dry_run {
                let local_status = self.cluster.local_status();
                cluster::notes(
                    &local_status,
                    self.lease.now(),
                    self.forecast.as_ref(),
                    &kind,
                )
            } else {
                Vec::new()
            };
            if params.dry_run && kind.moves_primary() {
                notes.extend(self.local.unlogged_note().await);
            }
            let only = Ok(v1::AskProgress { notes, ..first });
            return Ok(Response::new(Box::pin(tokio_stream::once(only))));
        }
        let limit = Duration::from_millis(u64::from(params.wait_ms)).min(MAX_WAIT);
        let progress = self.cluster.watch(id, limit);
        // A small buffer is enough: a request has few steps, and a slow client skips to the latest.
        let (sender, receiver) = tokio::sync::mpsc::channel(4);
        if !first.survey.is_empty() {
            // The channel is new, so it has room.
            let _ = sender.try_send(Ok(first));
        }
        tokio::spawn(send_progress(self.cluster.clone(), kind, progress, sender));
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }

    async fn pause(
        &self,
        request: Request<v1::PauseRequest>,
    ) -> Result<Response<v1::ChangeReply>, Status> {
        let v1::PauseRequest { by, dry_run } = attributed(request, |message| &mut message.by);
        requests::pause(&self.cluster, by, dry_run).await?;
        Ok(changed(
            "the cluster is paused: no automatic failover or other automatic action until it \
             is resumed",
        ))
    }

    async fn resume(
        &self,
        request: Request<v1::ResumeRequest>,
    ) -> Result<Response<v1::ChangeReply>, Status> {
        let v1::ResumeRequest { by, dry_run } = attributed(request, |message| &mut message.by);
        requests::resume(&self.cluster, by, dry_run).await?;
        Ok(changed(
            "the cluster is resumed: automatic actions are enabled",
        ))
    }

    async fn dissolve(
        &self,
        request: Request<v1::DissolveRequest>,
    ) -> Result<Response<v1::ChangeReply>, Status> {
        let v1::DissolveRequest { by, dry_run } = attributed(request, |message| &mut message.by);
        requests::dissolve(&self.cluster, by, dry_run).await?;
        Ok(changed("the cluster is dissolved"))
    }

    async fn add_member(
        &self,
        request: Request<v1::AddMemberRequest>,
    ) -> Result<Response<v1::ChangeReply>, Status> {
        let params = attributed(request, |message| &mut message.by);
        let member = wire::member_name("member", &params.member).map_err(invalid)?;
        let text = members::add(
            &self.cluster,
            member,
            params.peer,
            params.is_witness,
            params.by,
            params.dry_run,
        )
        .await?;
        Ok(changed(text))
    }

    async fn remove_member(
        &self,
        request: Request<v1::RemoveMemberRequest>,
    ) -> Result<Response<v1::ChangeReply>, Status> {
        let params = attributed(request, |message| &mut message.by);
        let member = wire::member_name("member", &params.member).map_err(invalid)?;
        let text = members::remove(
            &self.cluster,
            self.lease.now(),
            member,
            params.force,
            params.by,
            params.dry_run,
        )
        .await?;
        Ok(changed(text))
    }

    async fn replace_member(
        &self,
        request: Request<v1::ReplaceMemberRequest>,
    ) -> Result<Response<v1::ChangeReply>, Status> {
        let params = attributed(request, |message| &mut message.by);
        let member = wire::member_name("member", &params.member).map_err(invalid)?;
        let text = members::replace(
            &self.cluster,
            self.lease.now(),
            member,
            params.peer,
            params.by,
            params.dry_run,
        )
        .await?;
        Ok(changed(text))
    }

    async fn cancel_request(
        &self,
        request: Request<v1::CancelRequestRequest>,
    ) -> Result<Response<v1::ChangeReply>, Status> {
        let v1::CancelRequestRequest { request_id, by } =
            attributed(request, |message| &mut message.by);
        let text = format!("request {request_id} is cancelled");
        requests::cancel(&self.cluster, RequestId(request_id), &by).await?;
        Ok(changed(text))
    }

    async fn set_log_level(
        &self,
        request: Request<v1::SetLogLevelRequest>,
    ) -> Result<Response<v1::ChangeReply>, Status> {
        let level = request.into_inner().level;
        self.local.set_log_level(&level)?;
        Ok(changed(format!(
            "log level of this member set to {level} until the next restart"
        )))
    }

    async fn local_leave(
        &self,
        request: Request<v1::LocalLeaveRequest>,
    ) -> Result<Response<v1::ChangeReply>, Status> {
        let v1::LocalLeaveRequest { by, wait_ms } = attributed(request, |message| &mut message.by);
        let limit = Duration::from_millis(u64::from(wait_ms)).min(MAX_WAIT);
        Ok(changed(self.local.leave(&by, limit).await?))
    }

    async fn local_collect(
        &self,
        request: Request<v1::LocalCollectRequest>,
    ) -> Result<Response<v1::LocalCollectReply>, Status> {
        let extra_files = request.into_inner().also.into_iter();
        let extra_files = extra_files.map(|file| (file.name, file.text)).collect();
        let Diagnostics { files, problems } = self.local.collect(extra_files).await;
        let files = files
            .into_iter()
            .map(|(name, text)| v1::CollectedFile { name, text });
        Ok(Response::new(v1::LocalCollectReply {
            files: files.collect(),
            problems,
        }))
    }

    type CreateBackupStream = BackupStream;

    async fn create_backup(
        &self,
        request: Request<v1::CreateBackupRequest>,
    ) -> Result<Response<Self::CreateBackupStream>, Status> {
        let request = attributed(request, |message| &mut message.by);
        let (backup_type, by) = (create::requested_type(&request)?, request.by);
        let Some(backups) = self.backups.clone() else {
            return Err(Status::failed_precondition(NO_REPOSITORY));
        };
        let source = create::Source {
            cluster: self.cluster.clone(),
            may_redirect: request.may_redirect,
        };
        source.require_best()?;
        Ok(Response::new(Box::pin(create::create(
            backups,
            source,
            by,
            backup_type,
        ))))
    }

    async fn list_backups(
        &self,
        _request: Request<v1::ListBackupsRequest>,
    ) -> Result<Response<v1::ListBackupsReply>, Status> {
        let Some(backups) = &self.backups else {
            return Err(Status::failed_precondition(NO_REPOSITORY));
        };
        Ok(Response::new(replies::backups(backups.list().await)))
    }
}
