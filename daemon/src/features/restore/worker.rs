//! Runs `clusterd-backup rebuild`, `sandbox` and `tables`, and follows their messages.
//!
//! If one of these futures is dropped, the child's standard input closes and it exits.

use std::time::Duration;

use cluster_backup::format::restore_messages::{Planned, Rebuilt, RestoreMessage, RestoreProgress};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::process::{Child, Command};

use crate::features::backups::error::RestoreError;

/// Timeout for planning, which lists the archive and may search the WAL for a transaction.
const PLAN_LIMIT: Duration = Duration::from_secs(600);
/// Time for the subprocess to stop its server before it is killed.
pub(super) const STOP_LIMIT: Duration = Duration::from_secs(60);
/// The work fails after this many interrupted runs in a row that got no further. Each of them
/// retries the store for minutes.
const STALLED_RUNS: u32 = 10;
const RESTART_DELAY: Duration = Duration::from_secs(1);

/// Runs `rebuild` as a dry run.
pub(super) async fn plan(mut command: Command) -> Result<Planned, RestoreError> {
    command.arg("--dry-run").kill_on_drop(true);
    let output = tokio::time::timeout(PLAN_LIMIT, command.output()).await;
    let output = output
        .map_err(|_| RestoreError::PlanTimedOut { limit: PLAN_LIMIT })?
        .map_err(RestoreError::Spawn)?;
    match serde_json::from_slice(&output.stdout).ok() {
        Some(RestoreMessage::Plan(planned)) => Ok(planned),
        last => Err(failure(last, &output.stderr)),
    }
}

/// Runs `rebuild`, and repeats it after an interruption.
pub(super) struct Rebuild {
    command: Command,
    child: Option<Child>,
}

impl Rebuild {
    pub(crate) fn new(command: Command) -> Self {
        Rebuild {
            command,
            child: None,
        }
    }

    pub(crate) async fn run(
        &mut self,
        show: &(dyn Fn(RestoreProgress) + Sync),
    ) -> Result<Rebuilt, RestoreError> {
        let (mut furthest, mut stalled) = (None, 0);
        loop {
            let child = self.command.spawn().map_err(RestoreError::Spawn)?;
            let observe = |progress: RestoreProgress| {
                let position = Some((progress.replayed, progress.done_bytes));
                if position > furthest {
                    (furthest, stalled) = (position, 0);
                }
                show(progress);
            };
            let outcome = follow(self.child.insert(child), observe).await;
            let was_killed = self.stop().await;
            let error = match outcome {
                Ok(RestoreMessage::Done(rebuilt)) => return Ok(rebuilt),
                Ok(_) => RestoreError::UnexpectedResult,
                Err(error) => error,
            };
            // A store that never answered must not delay a clone by another method.
            let is_interrupted =
                furthest.is_some() && matches!(error, RestoreError::Interrupted(_));
            stalled += 1;
            if !(was_killed || is_interrupted) || stalled > STALLED_RUNS {
                return Err(error);
            }
            tracing::warn!(%error, "the restore was interrupted; resuming it");
            tokio::time::sleep(RESTART_DELAY).await;
        }
    }

    /// Makes the child stop its server and exit. Returns whether a signal ended it.
    pub(crate) async fn stop(&mut self) -> bool {
        let Some(mut child) = self.child.take() else {
            return false;
        };
        drop(child.stdin.take());
        let Ok(status) = tokio::time::timeout(STOP_LIMIT, child.wait()).await else {
            return child.kill().await.is_ok();
        };
        status.is_ok_and(|status| status.code().is_none())
    }
}

/// Reads the child's messages up to its result.
pub(super) async fn follow(
    child: &mut Child,
    mut show: impl FnMut(RestoreProgress),
) -> Result<RestoreMessage, RestoreError> {
    let (Some(out), Some(mut err)) = (child.stdout.take(), child.stderr.take()) else {
        return Err(RestoreError::NoOutput);
    };
    let stderr_task = tokio::spawn(async move {
        let mut stderr = Vec::new();
        let _ = err.read_to_end(&mut stderr).await;
        stderr
    });
    let (mut lines, mut cause) = (BufReader::new(out).lines(), None);
    while let Ok(Some(line)) = lines.next_line().await {
        let Ok(message) = serde_json::from_str(&line) else {
            continue;
        };
        match message {
            RestoreMessage::Done(_) | RestoreMessage::Stands(_) | RestoreMessage::Tables(_) => {
                return Ok(message);
            }
            RestoreMessage::Interrupted
            | RestoreMessage::Incomplete
            | RestoreMessage::NoSpace { .. } => cause = Some(message),
            RestoreMessage::Progress(progress) => show(progress),
            RestoreMessage::Step(text) => show(RestoreProgress {
                text,
                ..RestoreProgress::default()
            }),
            RestoreMessage::Plan(plan) => {
                tracing::info!(backup = plan.backup, timeline = %plan.timeline, "restoring from a backup");
            }
            RestoreMessage::Unpacked { fetched, reused } => {
                tracing::info!(
                    fetched_bytes = fetched,
                    reused_bytes = reused,
                    "unpacked the backup"
                );
            }
        }
    }
    Err(failure(cause, &stderr_task.await.unwrap_or_default()))
}

fn failure(cause: Option<RestoreMessage>, stderr: &[u8]) -> RestoreError {
    let text = String::from_utf8_lossy(stderr);
    let message = text
        .trim()
        .trim_start_matches("clusterd-backup: ")
        .to_owned();
    match cause {
        Some(RestoreMessage::Interrupted) => RestoreError::Interrupted(message),
        Some(RestoreMessage::Incomplete) => RestoreError::Incomplete(message),
        Some(RestoreMessage::NoSpace { needs, available }) => RestoreError::NoSpace {
            message,
            needs,
            available,
        },
        _ if message.is_empty() => RestoreError::Exited,
        _ => RestoreError::Failed(message),
    }
}
