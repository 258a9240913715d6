//! Runs `clusterd-backup take`, and holds backup mode for it.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use cluster_backup::take::messages::{Cause, Failure, Request, ServerEvent, Stored, WorkerEvent};
use cluster_core::base::progress::Progress;
use cluster_postgres::{BackupMode, Postgres};
use serde::Serialize;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::sync::watch;
use tokio::time::MissedTickBehavior;

use crate::features::backups::cli::CliError;
use crate::features::backups::error::BackupError;

/// How often the worker learns of new WAL.
const WAL_INTERVAL: Duration = Duration::from_millis(250);

/// The process of one attempt.
pub(super) struct Worker {
    child: Child,
    input: ChildStdin,
    output: Lines<BufReader<ChildStdout>>,
}

impl Worker {
    /// The process is killed when the calling thread ends.
    pub fn spawn(binary: &Path) -> Result<Worker, Failure> {
        let failed = |cause| {
            Cause::Other.of(&CliError::Spawn {
                binary: binary.to_owned(),
                cause,
            })
        };
        let mut command = Command::new(binary);
        command.arg("take").kill_on_drop(true).stdin(Stdio::piped());
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().map_err(failed)?;
        let pipes = (child.stdin.take(), child.stdout.take(), child.stderr.take());
        let (Some(input), Some(output), Some(notices)) = pipes else {
            return Err(failed(std::io::ErrorKind::BrokenPipe.into()));
        };
        tokio::spawn(async move {
            let mut notices = BufReader::new(notices).lines();
            while let Ok(Some(notice)) = notices.next_line().await {
                tracing::warn!(notice, "message from the backup worker");
            }
        });
        Ok(Worker {
            child,
            input,
            output: BufReader::new(output).lines(),
        })
    }

    /// Returns once the process is gone, so that two never share the local indexes.
    pub async fn stop(mut self) {
        let _ = self.child.kill().await;
    }

    pub async fn run(
        &mut self,
        request: &Request,
        postgres: &Postgres,
        progress: &watch::Sender<Option<Progress>>,
    ) -> Result<Stored, BackupError> {
        self.send(request).await?;
        let changed = |error: cluster_postgres::Error| Cause::ServerChanged.of(&error);
        // Kept until the end, because its slot retains the WAL that has not been copied.
        let mut mode: Option<BackupMode> = None;
        let mut is_scanning = false;
        let mut tick = tokio::time::interval(WAL_INTERVAL);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let event = tokio::select! {
                event = self.receive() => Some(event?),
                _ = tick.tick(), if is_scanning => None,
            };
            match (event, &mode) {
                (
                    Some(WorkerEvent::Ready {
                        id,
                        kind,
                        is_resumed,
                    }),
                    _,
                ) => {
                    if is_resumed {
                        tracing::info!(id, kind, "resuming an interrupted base backup");
                    } else {
                        tracing::info!(id, kind, "copying the data directory");
                    }
                    let begun = postgres.sessions().start_backup_mode(&id).await;
                    let begun = begun.map_err(changed)?;
                    self.send(&ServerEvent::Started(begun.started)).await?;
                    (mode, is_scanning) = (Some(begun), true);
                }
                (None, Some(mode)) => {
                    let position = mode.position().await.map_err(changed)?;
                    let position =
                        position.ok_or_else(|| Cause::ServerChanged.of(&BackupError::Promoted))?;
                    self.send(&ServerEvent::Wal(position)).await?;
                }
                (Some(WorkerEvent::WalCopied(lsn)), Some(mode)) => {
                    mode.release_wal(lsn).await.map_err(changed)?
                }
                (Some(WorkerEvent::Scanned), Some(mode)) => {
                    is_scanning = false;
                    // The scan takes the files of a volume that has vanished for dropped ones.
                    postgres.volumes().require_all().await?;
                    let stopped = mode.stop().await.map_err(changed)?;
                    self.send(&ServerEvent::Stopped(stopped)).await?;
                }
                (Some(WorkerEvent::Progress(now)), _) => progress.send_modify(|it| *it = Some(now)),
                (Some(WorkerEvent::Ended(result)), _) => return Ok(*result?),
                (_, None) => return Err(cluster_backup::Error::Aborted("backup mode").into()),
            }
        }
    }

    async fn send(&mut self, message: &(impl Serialize + Sync)) -> Result<(), Failure> {
        let line = serde_json::to_string(message).map_err(|error| Cause::Other.of(&error))? + "\n";
        // If the worker has exited, its output says why.
        let _ = self.input.write_all(line.as_bytes()).await;
        Ok(())
    }

    /// Cancel safe.
    async fn receive(&mut self) -> Result<WorkerEvent, Failure> {
        let error = match self.output.next_line().await {
            Ok(Some(line)) => {
                return serde_json::from_str(&line).map_err(|error| Cause::Other.of(&error));
            }
            Ok(None) => self
                .child
                .wait()
                .await
                .map_or_else(CliError::Wait, CliError::Exited),
            Err(error) => CliError::Wait(error),
        };
        Err(Cause::Interrupted.of(&error))
    }
}
