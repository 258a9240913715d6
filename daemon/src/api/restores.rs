//! gRPC for a restore of the whole cluster in place: what it would do, its beginning, how far it is, its end.

use std::sync::Arc;
use std::time::Duration;

use cluster_core::change::Command;
use cluster_core::decide;
use cluster_core::model::restore::{
    Restore, RestoreStage, RestoreTarget, RestoreWish, RestoredCopy,
};
use cluster_core::model::{MemberName, RequestId};
use cluster_proto::v1;
use cluster_proto::v1::restore_target::Target;
use jiff::Timestamp;
use tonic::{Request, Response, Status};

use super::RestoreControl;
use super::admin::{authorize, not_proposed};
use super::asks::{Asks, new_request_id};
use crate::board::{Board, LeaseView};
use crate::secret::AdminToken;

/// A copy for itself is removed after this, unless another time was asked for.
const KEPT_FOR: Duration = Duration::from_secs(2 * 3600);
/// It takes the room of a whole database: nobody may forget it for longer.
const KEPT_AT_MOST: Duration = Duration::from_secs(7 * 24 * 3600);

/// The service.
pub struct RestoreService {
    /// The board, and the way to propose.
    pub asks: Asks,
    /// Whose clock says how old a report is.
    pub lease: Arc<dyn LeaseView>,
    /// What this member would do; none without a repository that it can read.
    pub planner: Option<Arc<dyn RestoreControl>>,
    /// The shared token; none refuses every change.
    pub token: Option<AdminToken>,
}

fn target(asked: Option<&v1::RestoreTarget>) -> Result<RestoreTarget, String> {
    let asked = asked.and_then(|it| it.target.as_ref());
    Ok(match asked {
        None | Some(Target::Latest(false)) => return Err("to which moment?".to_owned()),
        Some(Target::Latest(true)) => RestoreTarget::Latest,
        Some(Target::Time(text)) => {
            let at = cluster_backup::time::parse(text).map_err(|error| error.to_string())?;
            RestoreTarget::Time(at.to_string())
        }
        Some(Target::Lsn(text)) => {
            let at = text.parse();
            RestoreTarget::Lsn(
                at.map_err(|why: cluster_core::model::lsn::NotAnLsn| why.to_string())?,
            )
        }
        Some(Target::Xid(xid)) => RestoreTarget::Xid(*xid),
        Some(Target::Name(name)) if name.is_empty() => {
            return Err("a restore point has a name".to_owned());
        }
        Some(Target::Name(name)) => RestoreTarget::Name(name.clone()),
    })
}

fn some(text: String) -> Option<String> {
    (!text.is_empty()).then_some(text)
}

/// How far it is, in a word and a sentence.
fn stage(board: &Board, restore: &Restore) -> (&'static str, String) {
    let member = &restore.wish.member;
    let report = match *member == board.me {
        true => Some(&board.own),
        false => board.reports.get(member).map(|seen| &seen.report),
    };
    let verdict = || report.map(|it| it.verdict.clone()).unwrap_or_default();
    match &restore.stage {
        RestoreStage::Copying => {
            let told = report.and_then(|it| it.health.restoring.clone());
            let text = told.unwrap_or_else(|| format!("{member} begins to make the copy"));
            ("copying", text)
        }
        RestoreStage::Copied(_) => ("turning", "the primary is taken away".to_owned()),
        RestoreStage::Turned { .. } if board.state.awaited_copy().is_some() => {
            ("promoting", format!("{member}: {}", verdict()))
        }
        RestoreStage::Turned { .. } => {
            let text = "the restored cluster is open; `clusterctl restore confirm` keeps it, `clusterctl restore undo` \
                        goes back to what was before";
            ("open", text.to_owned())
        }
        RestoreStage::Undoing(_) => ("undoing", "the primary is taken away".to_owned()),
        RestoreStage::Undone if board.state.is_coming_back() => {
            let text = "members put back what they had, and one of them becomes the primary";
            ("undoing", text.to_owned())
        }
        RestoreStage::Undone => ("undone", "what was before counts again".to_owned()),
        RestoreStage::Confirmed => ("confirmed", "what was before is given up".to_owned()),
        RestoreStage::Failed { why } => ("failed", why.clone()),
    }
}

fn message(board: &Board, restore: &Restore) -> v1::Restore {
    let (stage, text) = stage(board, restore);
    let copy: Option<&RestoredCopy> = match &restore.stage {
        RestoreStage::Copied(copy) | RestoreStage::Turned { copy, .. } => Some(copy),
        RestoreStage::Copying
        | RestoreStage::Undoing(_)
        | RestoreStage::Undone
        | RestoreStage::Confirmed
        | RestoreStage::Failed { .. } => None,
    };
    let told = board
        .reports
        .iter()
        .map(|(name, seen)| (name, &seen.report));
    let told = told.filter(|(name, _)| **name != board.me);
    let all = told.chain([(&board.me, &board.own)]);
    let keeping = all.filter(|(_, report)| report.health.keeps_aside.is_some());
    let mut keep_aside: Vec<String> = keeping.map(|(name, _)| name.to_string()).collect();
    keep_aside.sort();
    v1::Restore {
        id: restore.id.to_string(),
        target: restore.wish.target.to_string(),
        member: restore.wish.member.to_string(),
        by: restore.wish.by.clone(),
        at_unix_ms: restore.at_unix_ms,
        stage: stage.to_owned(),
        text,
        backup: copy.map(|it| it.backup.clone()).unwrap_or_default(),
        end: copy.map(|it| it.end.to_string()).unwrap_or_default(),
        timeline: copy.map_or(0, |it| it.timeline.0),
        newest_commit_unix_ms: copy.and_then(|it| it.newest_commit_unix_ms),
        keep_aside,
    }
}

/// The newest restore, as `status` and this service tell it.
pub fn of(board: &Board) -> Option<v1::Restore> {
    let restore = board.state.restore.as_ref()?;
    Some(message(board, restore))
}

impl RestoreService {
    fn planner(&self) -> Result<&Arc<dyn RestoreControl>, Status> {
        self.planner.as_ref().ok_or_else(|| {
            Status::failed_precondition(format!(
                "{} has no repository of backups that it can read ([backup] and its identity in the config file)",
                self.asks.board().me
            ))
        })
    }

    /// Proposes the end that `command` makes of the restore that is not over.
    async fn end(
        &self,
        dry_run: bool,
        command: impl FnOnce(RequestId) -> Command,
    ) -> Result<Response<v1::Restore>, Status> {
        let board = self.asks.board();
        let Some(restore) = &board.state.restore else {
            return Err(Status::failed_precondition(
                "the cluster was never restored",
            ));
        };
        let command = command(restore.id.clone());
        if dry_run {
            let checked = self.asks.rehearse(command);
            checked.map_err(|why| Status::failed_precondition(why.to_string()))?;
        } else {
            self.asks.propose(command).await.map_err(not_proposed)?;
        }
        let board = self.asks.board();
        Ok(Response::new(of(&board).unwrap_or_default()))
    }

    /// What is worth knowing before.
    fn notes(&self, board: &Board, bytes: u64) -> Vec<String> {
        let mut notes = vec![
            "everything committed after that, in every database, is taken out of the cluster; it is kept aside on each \
             member until `clusterctl restore confirm`"
                .to_owned(),
            "the cluster goes on until the copy is there; then sessions end, and writes pause for some seconds".to_owned(),
        ];
        for (name, seen) in board.reports.iter() {
            let free = seen.report.health.free_bytes;
            if let Some(free) = free.filter(|free| *free < bytes) {
                notes.push(format!(
                    "{name} has {free} bytes free: it can follow again only after `clusterctl restore confirm`"
                ));
            }
        }
        notes
    }
}

#[tonic::async_trait]
impl v1::restores_server::Restores for RestoreService {
    async fn plan(
        &self,
        request: Request<v1::PlanRestoreRequest>,
    ) -> Result<Response<v1::RestorePlan>, Status> {
        authorize(self.token.as_ref(), &request)?;
        let asked = request.into_inner();
        let target = target(asked.target.as_ref()).map_err(Status::invalid_argument)?;
        let board = self.asks.board();
        let planner = self.planner()?;
        let backup = some(asked.backup);
        let planned = planner.plan(&target, backup.as_deref()).await;
        let planned = planned.map_err(Status::failed_precondition)?;
        let mut notes = self.notes(&board, planned.bytes);
        notes.extend(planned.passed_over);
        Ok(Response::new(v1::RestorePlan {
            member: board.me.to_string(),
            target: target.to_string(),
            backup: planned.backup,
            complete_unix_ms: planned.complete_unix_ms,
            timeline: planned.timeline.0,
            bytes: planned.bytes,
            notes,
        }))
    }

    async fn begin(
        &self,
        request: Request<v1::BeginRestoreRequest>,
    ) -> Result<Response<v1::Restore>, Status> {
        authorize(self.token.as_ref(), &request)?;
        let asked = request.into_inner();
        let target = target(asked.target.as_ref());
        let member: Result<MemberName, _> = asked.member.parse();
        let (target, member) = match (target, member) {
            (Ok(target), Ok(member)) => (target, member),
            (target, member) => {
                let member = member.err().map(|why| format!("member: {why}"));
                let problems: Vec<String> = target.err().into_iter().chain(member).collect();
                return Err(Status::invalid_argument(problems.join("\n")));
            }
        };
        let id = match asked.request_id.as_str() {
            "" => new_request_id(),
            id if id.len() <= 64 => RequestId(id.to_owned()),
            _ => return Err(Status::invalid_argument("request_id: longer than 64 bytes")),
        };
        let wish = RestoreWish {
            target,
            backup: some(asked.backup),
            member,
            by: asked.by,
        };
        let wish = Box::new(wish);
        let begun = self.asks.propose(Command::BeginRestore { id, wish }).await;
        begun.map_err(not_proposed)?;
        let board = self.asks.board();
        Ok(Response::new(of(&board).unwrap_or_default()))
    }

    async fn start_sandbox(
        &self,
        request: Request<v1::StartSandboxRequest>,
    ) -> Result<Response<v1::Sandbox>, Status> {
        authorize(self.token.as_ref(), &request)?;
        let asked = request.into_inner();
        let target = target(asked.target.as_ref()).map_err(Status::invalid_argument)?;
        let keep_for = match asked.keep_ms {
            0 => KEPT_FOR,
            more => Duration::from_millis(more).min(KEPT_AT_MOST),
        };
        let planner = self.planner()?;
        let backup = some(asked.backup);
        let made = planner.sandbox(&target, backup.as_deref(), keep_for, &asked.by);
        let made = made.await.map_err(Status::failed_precondition)?;
        let until = Timestamp::now() + keep_for;
        Ok(Response::new(v1::Sandbox {
            member: self.asks.board().me.to_string(),
            folder: made.folder,
            backup: made.backup,
            at: made.at.to_string(),
            newest_commit_unix_ms: made.newest_commit_unix_ms,
            until_unix_ms: until.as_millisecond(),
        }))
    }

    async fn get(
        &self,
        _request: Request<v1::GetRestoreRequest>,
    ) -> Result<Response<v1::GetRestoreReply>, Status> {
        let restore = of(&self.asks.board());
        Ok(Response::new(v1::GetRestoreReply { restore }))
    }

    async fn confirm(
        &self,
        request: Request<v1::EndRestoreRequest>,
    ) -> Result<Response<v1::Restore>, Status> {
        authorize(self.token.as_ref(), &request)?;
        let v1::EndRestoreRequest { by, dry_run } = request.into_inner();
        self.end(dry_run, |id| Command::ConfirmRestore { id, by })
            .await
    }

    async fn undo(
        &self,
        request: Request<v1::EndRestoreRequest>,
    ) -> Result<Response<v1::Restore>, Status> {
        authorize(self.token.as_ref(), &request)?;
        let v1::EndRestoreRequest { by, dry_run } = request.into_inner();
        let refused = self
            .asks
            .board()
            .look(self.lease.now(), decide::cannot_undo);
        if let Some(why) = refused {
            return Err(Status::failed_precondition(why));
        }
        self.end(dry_run, |id| Command::UndoRestore { id, by })
            .await
    }
}
