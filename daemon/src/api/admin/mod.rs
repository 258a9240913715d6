//! gRPC for clusterctl: translate, propose, watch, answer. Any member answers; changes travel to
//! the leader through the same proposal everybody uses.

mod backups;
mod members;
mod refusals;
mod replies;

use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use cluster_core::change::Command;
use cluster_core::model::{Assignment, RequestId, RequestOutcome};
use cluster_proto::v1;
use futures_util::Stream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::asks::{Asks, new_request_id};
use super::settings::Wish;
use super::topology::{self, DsnRole};
use super::{
    BackupControl, Collected, LocalControl, documents, explain, objectives, settings, status,
};
use crate::board::{Foresight, LeaseView, TrySettings};
use crate::secret::AdminToken;
use crate::wire;

use refusals::{NO_REPOSITORY, invalid, refused};
pub(super) use refusals::{authorize, not_proposed};
use replies::{backup, changed, send_progress};

/// Longest anything is waited for, whatever the client says.
const LONGEST_WAIT: Duration = Duration::from_secs(24 * 3600);

/// The admin service.
pub struct AdminService {
    /// The board, and the way to propose.
    pub asks: Asks,
    /// The lease.
    pub lease: Arc<dyn LeaseView>,
    /// What can be done to this member alone.
    pub local: Arc<dyn LocalControl>,
    /// What every member's PostgreSQL says to settings.
    pub try_settings: Arc<dyn TrySettings>,
    /// What the cluster would decide.
    pub foresight: Arc<dyn Foresight>,
    /// None without a repository.
    pub backups: Option<Arc<dyn BackupControl>>,
    /// The shared token; none refuses every change.
    pub token: Option<AdminToken>,
}

type TakenBackups = Pin<Box<dyn Stream<Item = Result<v1::Backup, Status>> + Send>>;
type Progresses = Pin<Box<dyn Stream<Item = Result<v1::AskProgress, Status>> + Send>>;

impl AdminService {
    fn authorize<T>(&self, request: &Request<T>) -> Result<(), Status> {
        authorize(self.token.as_ref(), request)
    }

    /// Operations on this member alone need no token on the admin socket.
    fn authorize_local<T>(&self, request: &Request<T>) -> Result<(), Status> {
        if super::local_socket::is_from_owner(request) {
            return Ok(());
        }
        self.authorize(request)
    }

    /// Proposes, or with `dry_run` only says what proposing would answer.
    async fn change(&self, command: Command, dry_run: bool) -> Result<(), Status> {
        if dry_run {
            return self
                .asks
                .rehearse(command)
                .map(|_| ())
                .map_err(|why| refused(&why));
        }
        self.asks.propose(command).await.map_err(not_proposed)
    }

    async fn change_members(
        &self,
        wanted: members::Wanted,
    ) -> Result<Response<v1::ChangeReply>, Status> {
        self.change(wanted.command, wanted.dry_run).await?;
        Ok(changed(wanted.text))
    }
}

#[tonic::async_trait]
impl v1::admin_server::Admin for AdminService {
    async fn get_status(
        &self,
        _request: Request<v1::GetStatusRequest>,
    ) -> Result<Response<v1::Status>, Status> {
        let board = self.asks.board();
        let mut found = status::of(&board, self.lease.as_ref(), self.foresight.as_ref());
        let wall = SystemTime::now().duration_since(UNIX_EPOCH);
        let judged = objectives::of(&board, self.lease.now(), wall.unwrap_or_default());
        found.objectives = objectives::encode(judged);
        Ok(Response::new(found))
    }

    async fn get_history(
        &self,
        request: Request<v1::GetHistoryRequest>,
    ) -> Result<Response<v1::History>, Status> {
        let board = self.asks.board();
        let limit = match request.into_inner().limit {
            0 => usize::MAX,
            limit => limit as usize,
        };
        let all = &board.state.history;
        let entries = all[all.len().saturating_sub(limit)..]
            .iter()
            .map(wire::history)
            .collect();
        Ok(Response::new(v1::History { entries }))
    }

    async fn explain(
        &self,
        request: Request<v1::ExplainRequest>,
    ) -> Result<Response<v1::Explanation>, Status> {
        let name = request.into_inner().member;
        if !name.is_empty() {
            let board = self.asks.board();
            let status = status::of(&board, self.lease.as_ref(), self.foresight.as_ref());
            let member = status.members.iter().find(|it| it.name == name);
            let Some(member) = member else {
                let known: Vec<&str> = status.members.iter().map(|it| it.name.as_str()).collect();
                return Err(Status::failed_precondition(format!(
                    "there is no member {name} (there are: {})",
                    known.join(", ")
                )));
            };
            let mut lines = explain::member(&status, member);
            lines.extend(explain::failed_checks(&status, &name));
            return Ok(Response::new(v1::Explanation { lines }));
        }
        let lines = self
            .foresight
            .explain(&self.asks.board())
            .into_iter()
            .map(|(code, text)| v1::explanation::Line { code, text })
            .collect();
        Ok(Response::new(v1::Explanation { lines }))
    }

    async fn get_dsn(&self, request: Request<v1::DsnRequest>) -> Result<Response<v1::Dsn>, Status> {
        let role = match request.into_inner().role.as_str() {
            "" | "any" => DsnRole::Any,
            "primary" => DsnRole::Primary,
            "replica" => DsnRole::Replica,
            other => {
                return Err(Status::invalid_argument(format!(
                    "role: `{other}` is none (expected any, primary or replica)"
                )));
            }
        };
        let board = self.asks.board();
        let dsn = topology::dsn(&board, self.lease.now(), role)
            .ok_or_else(|| Status::unavailable("there is nothing to connect to"))?;
        Ok(Response::new(v1::Dsn {
            dsn,
            epoch: board.state.epoch().0,
        }))
    }

    async fn get_version(
        &self,
        _request: Request<v1::VersionRequest>,
    ) -> Result<Response<v1::Version>, Status> {
        let board = self.asks.board();
        Ok(Response::new(v1::Version {
            version: documents::VERSION.to_owned(),
            member: board.me.to_string(),
            server_version: board.own.server_version,
        }))
    }

    async fn local_may_restart(
        &self,
        _request: Request<v1::LocalMayRestartRequest>,
    ) -> Result<Response<v1::LocalMayRestartReply>, Status> {
        let board = self.asks.board();
        let all = topology::members(&board, self.lease.now());
        let (may, text) = match topology::voters(&board, &all).may_restart() {
            Ok(text) => (true, text),
            Err(why) => (false, why),
        };
        Ok(Response::new(v1::LocalMayRestartReply { may, text }))
    }

    async fn get_settings(
        &self,
        _request: Request<v1::GetSettingsRequest>,
    ) -> Result<Response<v1::SettingsReply>, Status> {
        let board = self.asks.board();
        let state = &board.state;
        let priorities = state.databases().map(|(name, _)| v1::SyncPriority {
            member: name.to_string(),
            priority: state.sync_priority(name),
            is_set: state.settings.members.contains_key(name),
        });
        let revisions = state.settings_log.iter().map(wire::settings_revision);
        Ok(Response::new(v1::SettingsReply {
            settings: Some(wire::encode_settings(&state.settings)),
            priorities: priorities.collect(),
            revision: state.settings_revision(),
            rows: wire::settings_rows(&state.settings),
            revisions: revisions.collect(),
        }))
    }

    async fn change_settings(
        &self,
        request: Request<v1::ChangeSettingsRequest>,
    ) -> Result<Response<v1::ChangeSettingsReply>, Status> {
        self.authorize(&request)?;
        let v1::ChangeSettingsRequest {
            assignments,
            by,
            dry_run,
            replaces,
            expected_revision,
            restore_revision,
        } = request.into_inner();
        let assignments: Vec<Assignment> = assignments
            .into_iter()
            .map(|one| Assignment {
                key: one.key,
                value: one.value,
                member: (!one.member.is_empty()).then_some(one.member),
            })
            .collect();
        let wish = match (restore_revision, replaces) {
            (Some(_), _) if !assignments.is_empty() => {
                return Err(Status::invalid_argument(
                    "either assignments or a revision to go back to",
                ));
            }
            (Some(revision), _) => Wish::Restore(revision),
            (None, true) => Wish::Replace(assignments),
            (None, false) => Wish::Assign(assignments),
        };
        let by = match restore_revision {
            Some(revision) => format!("{by} (back to revision {revision})"),
            None => by,
        };
        let now = self.lease.now();
        let tried = self.try_settings.as_ref();
        let planned = settings::plan(&self.asks, tried, now, &wish, expected_revision)
            .await
            .map_err(|problems| Status::failed_precondition(problems.join("\n")))?;
        if !dry_run {
            let done = settings::carry_out(&self.asks, &planned, &by).await;
            done.map_err(not_proposed)?;
        }
        Ok(Response::new(v1::ChangeSettingsReply {
            changes: planned.changes,
            lowers: planned.lowers,
            notes: planned.notes,
            settings: Some(wire::encode_settings(&planned.next)),
            revision: self.asks.board().state.settings_revision(),
        }))
    }

    type AskStream = Progresses;

    async fn ask(
        &self,
        request: Request<v1::AskRequest>,
    ) -> Result<Response<Self::AskStream>, Status> {
        self.authorize(&request)?;
        let asked = request.into_inner();
        let kind = wire::decode_kind(asked.kind).map_err(invalid)?;
        let expected =
            wire::optional_name("expected_primary", &asked.expected_primary).map_err(invalid)?;
        if let Some(expected) = expected
            && self.asks.holder().as_ref() != Some(&expected)
        {
            return Err(Status::failed_precondition(format!(
                "{expected} is not the primary now (see `clusterctl list`)"
            )));
        }
        let id = match asked.request_id.as_str() {
            "" => new_request_id(),
            id if id.len() > 64 => {
                return Err(Status::invalid_argument("request_id: longer than 64 bytes"));
            }
            id => RequestId(id.to_owned()),
        };
        let command = Command::Ask {
            id: id.clone(),
            kind: kind.clone(),
            by: asked.by,
        };
        self.change(command, asked.dry_run).await?;
        let first = v1::AskProgress {
            request_id: id.to_string(),
            step: v1::RequestStep::Accepted.into(),
            to: kind.names().map(ToString::to_string).unwrap_or_default(),
            epoch: self.asks.board().state.epoch().0,
            ..v1::AskProgress::default()
        };
        if asked.dry_run || asked.wait_ms == 0 {
            let notes = if asked.dry_run {
                {
                    status::notes(
                        &self.asks.board(),
                        self.lease.now(),
                        self.foresight.as_ref(),
                        &kind,
                    )
                }
            } else {
                Vec::new()
            };
            let only = Ok(v1::AskProgress { notes, ..first });
            return Ok(Response::new(Box::pin(tokio_stream::once(only))));
        }
        let limit = Duration::from_millis(u64::from(asked.wait_ms)).min(LONGEST_WAIT);
        let progress = self.asks.watch(id, limit);
        // Steps are few, and a slow reader sees the newest: nothing piles up.
        let (sender, receiver) = tokio::sync::mpsc::channel(4);
        tokio::spawn(send_progress(self.asks.clone(), kind, progress, sender));
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }

    async fn pause(
        &self,
        request: Request<v1::PauseRequest>,
    ) -> Result<Response<v1::ChangeReply>, Status> {
        self.authorize(&request)?;
        let v1::PauseRequest { by, dry_run } = request.into_inner();
        self.change(Command::Pause { by }, dry_run).await?;
        Ok(changed(
            "the cluster takes no automatic action until it is resumed",
        ))
    }

    async fn resume(
        &self,
        request: Request<v1::ResumeRequest>,
    ) -> Result<Response<v1::ChangeReply>, Status> {
        self.authorize(&request)?;
        let v1::ResumeRequest { by, dry_run } = request.into_inner();
        self.change(Command::Resume { by }, dry_run).await?;
        Ok(changed("the cluster acts by itself again"))
    }

    async fn add_member(
        &self,
        request: Request<v1::AddMemberRequest>,
    ) -> Result<Response<v1::ChangeReply>, Status> {
        self.authorize(&request)?;
        let wanted = members::add(&self.asks.board(), request.into_inner())?;
        self.change_members(wanted).await
    }

    async fn remove_member(
        &self,
        request: Request<v1::RemoveMemberRequest>,
    ) -> Result<Response<v1::ChangeReply>, Status> {
        self.authorize(&request)?;
        let board = self.asks.board();
        let wanted = members::remove(&board, self.lease.now(), request.into_inner())?;
        self.change_members(wanted).await
    }

    async fn replace_member(
        &self,
        request: Request<v1::ReplaceMemberRequest>,
    ) -> Result<Response<v1::ChangeReply>, Status> {
        self.authorize(&request)?;
        let wanted = members::replace(&self.asks.board(), self.lease.now(), request.into_inner())?;
        self.change_members(wanted).await
    }

    async fn cancel_request(
        &self,
        request: Request<v1::CancelRequestRequest>,
    ) -> Result<Response<v1::ChangeReply>, Status> {
        self.authorize(&request)?;
        let v1::CancelRequestRequest { request_id, by } = request.into_inner();
        let outcome = RequestOutcome::Failed {
            why: format!("cancelled by {by}"),
        };
        let text = format!("request {request_id} is taken back");
        self.change(
            Command::End {
                id: RequestId(request_id),
                outcome,
            },
            false,
        )
        .await?;
        Ok(changed(text))
    }

    async fn set_log_level(
        &self,
        request: Request<v1::SetLogLevelRequest>,
    ) -> Result<Response<v1::ChangeReply>, Status> {
        self.authorize_local(&request)?;
        let level = request.into_inner().level;
        self.local
            .set_log_level(&level)
            .map_err(Status::invalid_argument)?;
        Ok(changed(format!(
            "this member logs at {level} until it is restarted"
        )))
    }

    async fn local_leave(
        &self,
        request: Request<v1::LocalLeaveRequest>,
    ) -> Result<Response<v1::ChangeReply>, Status> {
        self.authorize_local(&request)?;
        let v1::LocalLeaveRequest { by, wait_ms } = request.into_inner();
        let limit = Duration::from_millis(u64::from(wait_ms)).min(LONGEST_WAIT);
        self.local
            .leave(&by, limit)
            .await
            .map(changed)
            .map_err(Status::failed_precondition)
    }

    async fn local_collect(
        &self,
        request: Request<v1::LocalCollectRequest>,
    ) -> Result<Response<v1::LocalCollectReply>, Status> {
        self.authorize(&request)?;
        let also = request.into_inner().also.into_iter();
        let also = also.map(|file| (file.name, file.text)).collect();
        let Collected { files, problems } = self.local.collect(also).await;
        let files = files
            .into_iter()
            .map(|(name, text)| v1::CollectedFile { name, text });
        Ok(Response::new(v1::LocalCollectReply {
            files: files.collect(),
            problems,
        }))
    }

    type CreateBackupStream = TakenBackups;

    async fn create_backup(
        &self,
        request: Request<v1::CreateBackupRequest>,
    ) -> Result<Response<Self::CreateBackupStream>, Status> {
        self.authorize(&request)?;
        let request = request.into_inner();
        let (wish, by) = (backups::requested_type(&request)?, request.by);
        let Some(backups) = self.backups.clone() else {
            return Err(Status::failed_precondition(NO_REPOSITORY));
        };
        Ok(Response::new(Box::pin(backups::take(backups, by, wish))))
    }

    async fn list_backups(
        &self,
        _request: Request<v1::ListBackupsRequest>,
    ) -> Result<Response<v1::ListBackupsReply>, Status> {
        let Some(backups) = &self.backups else {
            return Err(Status::failed_precondition(NO_REPOSITORY));
        };
        let found = backups.list().await;
        Ok(Response::new(v1::ListBackupsReply {
            backups: found.backups.iter().map(backup).collect(),
            repository: found.repository,
            not_read: found.not_read,
        }))
    }
}
