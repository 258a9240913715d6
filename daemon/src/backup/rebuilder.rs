//! Makes the copy for a restore of the whole cluster, beside the server that runs, when it is this member's turn; says
//! beforehand what it would do; and makes copies for standbys. The work is `clusterd-backup rebuild`'s: it ends with this daemon, and the next one goes
//! on with what is there.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use cluster_backup::rebuilt::{Planned, Rebuilt, Said, Standing};
use cluster_core::change::Command;
use cluster_core::model::restore::{Restore, RestoreStage, RestoreTarget, RestoredCopy};
use cluster_core::model::{
    ClusterState, Incarnation, Lsn, MemberName, MemberReport, PostgresStatus, TimelineId,
};
use jiff::Timestamp;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::process::Child;
use tokio::sync::watch;

use crate::api::RestoreControl;
use crate::board::{Board, Propose};
use crate::postgres::{CopyPlace, Postgres};
use crate::reconcile::act::Repository;
use crate::telemetry;

use super::programs::Programs;
use super::require_own;

/// A step that could not be done is tried again after this.
const AGAIN: Duration = Duration::from_secs(1);

/// A look at the archive before anything is begun. Judgement: it lists names, and may search WAL for a transaction.
const PLAN_LIMIT: Duration = Duration::from_secs(600);

/// So long the end of the archive is waited at for the target while a primary goes on archiving. Judgement: several times
/// `archive_timeout`.
const PATIENCE: &str = "10m";

/// What was begun may stop its server in this time before it is killed.
const STOP_LIMIT: Duration = Duration::from_secs(60);

/// Says what a restore would do here.
#[derive(Clone)]
pub struct Planner {
    /// Runs the program.
    pub programs: Programs,
    /// The server.
    pub postgres: Postgres,
    /// The truth.
    pub board: watch::Receiver<Arc<Board>>,
}

/// The task's parts.
pub struct Rebuilder {
    /// Own name.
    pub me: MemberName,
    /// What it is done with.
    pub planner: Planner,
    /// Whether the truth here is not older than this process.
    pub is_current: watch::Receiver<bool>,
    /// The way to the leader.
    pub propose: Arc<dyn Propose>,
    /// Where it is told how far it is.
    pub told: watch::Sender<Option<String>>,
}

impl Planner {
    /// The database, when this member may make a copy of it.
    fn database(&self, state: &ClusterState) -> Result<u64, String> {
        require_own(state, &self.programs.repository)?;
        let known = state.system_identifier;
        known.ok_or_else(|| "the cluster has no data yet".to_owned())
    }

    fn command(
        &self,
        database: u64,
        target: &RestoreTarget,
        backup: Option<&str>,
        into: &Path,
    ) -> tokio::process::Command {
        let mut command = self.command_of("rebuild", database, target, backup, into);
        command.args(self.postgres.restored_arguments());
        command
    }

    fn command_of(
        &self,
        verb: &str,
        database: u64,
        target: &RestoreTarget,
        backup: Option<&str>,
        into: &Path,
    ) -> tokio::process::Command {
        let database = Some(database);
        let mut command = self.programs.restoring(verb, database, target, into);
        if let Some(backup) = backup {
            command.args(["--backup", backup]);
        }
        command
    }
}

#[async_trait]
impl RestoreControl for Planner {
    async fn plan(&self, target: &RestoreTarget, backup: Option<&str>) -> Result<Planned, String> {
        let board = Arc::clone(&self.board.borrow());
        let database = self.database(&board.state)?;
        if let Some(why) = not_yet(&board, target) {
            return Err(why);
        }
        let into = self.postgres.restored_place();
        let mut command = self.command(database, target, backup, &into);
        command.arg("--dry-run").kill_on_drop(true);
        let said = tokio::time::timeout(PLAN_LIMIT, command.output()).await;
        let said = said
            .map_err(|_| format!("no plan within {} s", PLAN_LIMIT.as_secs()))?
            .map_err(|error| format!("could not run clusterd-backup: {error}"))?;
        match serde_json::from_slice(&said.stdout) {
            Ok(Said::Plan(planned)) => Ok(planned),
            Ok(_) | Err(_) => Err(last_words(&said.stderr)),
        }
    }

    async fn sandbox(
        &self,
        target: &RestoreTarget,
        backup: Option<&str>,
        keep_for: Duration,
        by: &str,
    ) -> Result<Standing, String> {
        let board = Arc::clone(&self.board.borrow());
        require_own(&board.state, &self.programs.repository)?;
        let database = board.state.system_identifier;
        let database = database.ok_or("the cluster has no data yet")?;
        if let Some(why) = not_yet(&board, target) {
            return Err(why);
        }
        let into = self
            .programs
            .sandboxes()
            .join(format!("{:08x}", rand::random::<u32>()));
        let mut command = self.command_of("sandbox", database, target, backup, &into);
        command.args(["--patience", PATIENCE]);
        command.args(["--keep-for", &format!("{}s", keep_for.as_secs())]);
        let spawned = command.spawn();
        let mut child =
            spawned.map_err(|error| format!("could not run clusterd-backup: {error}"))?;
        tracing::info!(%target, by, "makes a copy for itself");
        // Dropped here, its standard input ends, and it removes itself.
        let heard = listen(&mut child, &watch::Sender::new(None)).await?;
        let Heard::Stands(standing) = heard else {
            return Err("clusterd-backup made another copy than it was asked for".to_owned());
        };
        let folder = standing.folder.clone();
        let open = child.stdin.take();
        tokio::spawn(async move {
            let _ = child.wait().await;
            drop(open);
            // What was unpacked when it was told to end may have come after it.
            let _ = tokio::fs::remove_dir_all(&folder).await;
            tracing::info!(folder, "the copy for itself is gone");
        });
        Ok(standing)
    }
}

/// Removes copies for themselves that an earlier daemon has left. Most remove themselves when it ends.
async fn forget(folder: PathBuf) {
    let left: Vec<_> = std::fs::read_dir(folder)
        .into_iter()
        .flatten()
        .flatten()
        .collect();
    tokio::time::sleep(STOP_LIMIT).await;
    for copy in left {
        let _ = tokio::fs::remove_dir_all(copy.path()).await;
    }
}

/// A target that nobody has written yet would be waited for.
fn not_yet(board: &Board, target: &RestoreTarget) -> Option<String> {
    match target {
        RestoreTarget::Time(at) => {
            let at: Timestamp = at.parse().ok()?;
            (at > Timestamp::now()).then(|| format!("{at} is yet to come"))
        }
        RestoreTarget::Lsn(at) => {
            let told = board.reports.values().map(|seen| &seen.report);
            let newest = told.chain([&board.own]).filter_map(written).max()?;
            (*at > newest).then(|| format!("{at} is not written yet: the cluster is at {newest}"))
        }
        RestoreTarget::Latest | RestoreTarget::Xid(_) | RestoreTarget::Name(_) => None,
    }
}

fn written(report: &MemberReport) -> Option<Lsn> {
    match &report.postgres {
        PostgresStatus::Primary(primary) => Some(primary.flushed),
        PostgresStatus::Standby(standby) => Some(standby.end_of_wal()),
        _ => None,
    }
}

fn last_words(said: &[u8]) -> String {
    let text = String::from_utf8_lossy(said);
    let text = text.trim().trim_start_matches("clusterd-backup: ");
    match text {
        "" => "clusterd-backup ended without a word".to_owned(),
        text => text.to_owned(),
    }
}

/// The restore that waits for this member's copy.
fn wanted<'a>(state: &'a ClusterState, me: &MemberName) -> Option<&'a Restore> {
    let restore = state.restore.as_ref()?;
    let is_mine = restore.wish.member == *me && restore.stage == RestoreStage::Copying;
    is_mine.then_some(restore)
}

/// Whether what lies in the place of the copy is needed.
fn is_needed(state: &ClusterState, me: &MemberName) -> bool {
    let restore = state.restore.as_ref();
    let has_copy = |it: &Restore| {
        it.wish.member == *me && matches!(it.stage, RestoreStage::Copying | RestoreStage::Copied(_))
    };
    restore.is_some_and(has_copy) || state.awaited_copy().is_some_and(|(name, _)| name == me)
}

impl Rebuilder {
    /// Runs until `shutdown`.
    pub async fn run(self, mut shutdown: watch::Receiver<bool>) {
        tokio::select! {
            _ = shutdown.wait_for(|stop| *stop) => {}
            () = self.look() => {}
        }
    }

    async fn look(&self) {
        let mut current = self.is_current.clone();
        if current.wait_for(|is| *is).await.is_err() {
            return;
        }
        tokio::spawn(forget(self.planner.programs.sandboxes()));
        let mut board = self.planner.board.clone();
        let mut is_clear = false;
        loop {
            let state = Arc::clone(&board.borrow_and_update().state);
            if let Some(restore) = wanted(&state, &self.me) {
                is_clear = false;
                let outcome = self.make(&state, restore).await;
                self.told.send_replace(None);
                if let Some(outcome) = outcome {
                    self.tell(restore, outcome).await;
                }
                continue;
            }
            if !is_clear && !is_needed(&state, &self.me) {
                self.clear().await;
                is_clear = true;
            }
            if board.changed().await.is_err() {
                return;
            }
        }
    }

    /// What nobody waits for takes the room of a whole database.
    async fn clear(&self) {
        let postgres = self.planner.postgres.clone();
        let cleared = tokio::task::spawn_blocking(move || postgres.drop_restored()).await;
        if let Ok(Err(error)) = cleared {
            tracing::warn!(%error, "a copy that nobody wants could not be removed");
        }
    }

    /// None: nobody waits for it any more.
    async fn make(
        &self,
        state: &ClusterState,
        restore: &Restore,
    ) -> Option<Result<Rebuilt, String>> {
        let database = match self.planner.database(state) {
            Ok(database) => database,
            Err(why) => return Some(Err(why)),
        };
        let wish = &restore.wish;
        tracing::info!(target = %wish.target, by = wish.by, "makes a copy for a restore of the cluster");
        let backup = wish.backup.as_deref();
        let into = self.planner.postgres.restored_place();
        let mut command = self.planner.command(database, &wish.target, backup, &into);
        command.args(["--purpose", &restore.id.to_string()]);
        command.args(["--life", &rand::random::<u32>().to_string()]);
        if state.followable().is_some() {
            command.args(["--patience", PATIENCE]);
        }
        let mut child = match command.spawn() {
            Ok(child) => child,
            Err(error) => return Some(Err(format!("could not run clusterd-backup: {error}"))),
        };
        let mut board = self.planner.board.clone();
        let is_over = board.wait_for(|board| {
            let now = wanted(&board.state, &self.me);
            now.is_none_or(|now| now.id != restore.id)
        });
        let made = tokio::select! {
            made = listen(&mut child, &self.told) => Some(made.and_then(Heard::made)),
            _ = is_over => None,
        };
        end(child).await;
        made
    }

    /// Until the truth has it, or nobody waits for it.
    async fn tell(&self, restore: &Restore, outcome: Result<Rebuilt, String>) {
        let id = restore.id.clone();
        let command = match outcome {
            Ok(made) => Command::RestoreCopied {
                id,
                member: self.me.clone(),
                copy: Box::new(copy(made)),
            },
            Err(why) => {
                tracing::warn!(why, "there is no copy for the restore of the cluster");
                Command::FailRestore { id, why }
            }
        };
        let mut board = self.planner.board.clone();
        loop {
            let told = self.propose.propose(command.clone()).await;
            let is_over = board.wait_for(|board| wanted(&board.state, &self.me).is_none());
            if tokio::time::timeout(AGAIN, is_over).await.is_ok() {
                return;
            }
            if let Err(error) = told {
                let why = telemetry::chain(&error);
                tracing::warn!(why, "how the copy went could not be told yet");
            }
        }
    }
}

/// It ends with its standard input, and stops its server first.
async fn end(mut child: Child) {
    drop(child.stdin.take());
    if tokio::time::timeout(STOP_LIMIT, child.wait())
        .await
        .is_err()
    {
        let _ = child.kill().await;
    }
}

/// How it went.
enum Heard {
    Made(Rebuilt),
    Stands(Standing),
}

impl Heard {
    fn made(self) -> Result<Rebuilt, String> {
        match self {
            Heard::Made(made) => Ok(made),
            Heard::Stands(_) => Err("clusterd-backup made a copy for itself".to_owned()),
        }
    }
}

/// Until it is done or has failed.
async fn listen(child: &mut Child, told: &watch::Sender<Option<String>>) -> Result<Heard, String> {
    let (Some(out), Some(mut err)) = (child.stdout.take(), child.stderr.take()) else {
        return Err("clusterd-backup cannot be heard".to_owned());
    };
    let words = tokio::spawn(async move {
        let mut said = Vec::new();
        let _ = err.read_to_end(&mut said).await;
        said
    });
    let mut lines = BufReader::new(out).lines();
    while let Ok(Some(line)) = lines.next_line().await {
        match serde_json::from_str(&line) {
            Ok(Said::Done(made)) => return Ok(Heard::Made(made)),
            Ok(Said::Stands(standing)) => return Ok(Heard::Stands(standing)),
            Ok(Said::Step(text)) => drop(told.send_replace(Some(text))),
            Ok(Said::Plan(plan)) => {
                tracing::info!(backup = plan.backup, timeline = %plan.timeline, "restores");
            }
            Err(_) => {}
        }
    }
    Err(last_words(&words.await.unwrap_or_default()))
}

#[async_trait]
impl Repository for Planner {
    async fn copy(
        &self,
        state: &ClusterState,
        into: &CopyPlace,
        purpose: &str,
    ) -> Result<TimelineId, String> {
        let database = self.database(state)?;
        copy_newest(&self.programs, Some(database), into, purpose).await
    }
}

/// The repository of the cluster that this one follows.
pub struct Followed(pub Programs);

#[async_trait]
impl Repository for Followed {
    async fn copy(
        &self,
        state: &ClusterState,
        into: &CopyPlace,
        purpose: &str,
    ) -> Result<TimelineId, String> {
        copy_newest(&self.0, state.system_identifier, into, purpose).await
    }
}

async fn copy_newest(
    programs: &Programs,
    database: Option<u64>,
    into: &CopyPlace,
    purpose: &str,
) -> Result<TimelineId, String> {
    let newest = RestoreTarget::Latest;
    let mut command = programs.restoring("rebuild", database, &newest, &into.folder);
    command.args(&into.arguments).args(["--purpose", purpose]);
    // A standby streams the rest from its primary.
    command.arg("--stop-at-gap");
    let spawned = command.spawn();
    let mut child = spawned.map_err(|error| format!("could not run clusterd-backup: {error}"))?;
    tracing::info!("makes a standby of the newest backup and the archive");
    // Dropped at any await it ends by itself, as its standard input does.
    let made = listen(&mut child, &watch::Sender::new(None)).await;
    end(child).await;
    let made = made.and_then(Heard::made)?;
    tracing::info!(backup = made.backup, end = %made.end, "the copy is there");
    Ok(made.timeline)
}

fn copy(made: Rebuilt) -> RestoredCopy {
    RestoredCopy {
        incarnation: Incarnation(made.life),
        timeline: made.timeline,
        end: made.end,
        backup: made.backup,
        newest_commit_unix_ms: made
            .newest_commit_unix_ms
            .and_then(|commit| u64::try_from(commit).ok()),
    }
}
