//! The snapshot loop, which executes the steps chosen by `steps`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cluster_core::features::snapshots::state::MemberPart;
use cluster_core::{Command, MemberKind, PostgresStatus, SnapshotId};
use cluster_host::error_chain;
use cluster_host::files::if_exists;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::SnapshotContext;
use super::error::SnapshotError;
use super::job::SnapshotJob;
use super::steps::{self, Step, StepInputs};
use crate::reconcile::local_status::LocalStatus;

/// Interval for scanning the snapshot directory and for retrying a failed step.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The snapshot loop.
pub(super) struct SnapshotRunner {
    context: Arc<SnapshotContext>,
    handle: Handle,
    running: Option<(SnapshotId, JoinHandle<()>)>,
    last_error: String,
}

impl SnapshotRunner {
    pub fn new(context: SnapshotContext, handle: Handle) -> SnapshotRunner {
        SnapshotRunner {
            context: Arc::new(context),
            handle,
            running: None,
            last_error: String::new(),
        }
    }

    /// Runs until `shutdown`. The next daemon reports a snapshot that was in progress as failed.
    pub async fn run(mut self, mut shutdown: watch::Receiver<bool>) {
        let mut status = self.context.status.clone();
        let mut current = self.context.is_current.clone();
        tokio::select! {
            _ = shutdown.wait_for(|stop| *stop) => return,
            is_current = current.wait_for(|is_current| *is_current) => if is_current.is_err() { return },
        }
        loop {
            if self
                .running
                .as_ref()
                .is_some_and(|(_, task)| task.is_finished())
            {
                self.running = None;
            }
            let seen = Arc::clone(&status.borrow_and_update());
            let delay = match self.iterate(&seen).await {
                Ok(true) => None,
                Ok(false) => Some(POLL_INTERVAL),
                Err(error) => {
                    let error = error_chain(&error);
                    if self.last_error != error {
                        tracing::warn!(error, "snapshot step failed; will retry");
                        self.last_error = error;
                    }
                    Some(POLL_INTERVAL)
                }
            };
            let Some(delay) = delay else { continue };
            tokio::select! {
                _ = shutdown.wait_for(|stop| *stop) => return,
                () = tokio::time::sleep(delay) => {}
                changed = status.changed(), if self.last_error.is_empty() => if changed.is_err() { return },
            }
        }
    }

    /// Executes the next step, if any, and returns whether there was one.
    async fn iterate(&mut self, status: &LocalStatus) -> Result<bool, SnapshotError> {
        let state = &status.state;
        if state.snapshots.is_empty() && !self.context.directory.exists() {
            return Ok(false);
        }
        let files = self.files()?;
        let seen = StepInputs {
            me: &self.context.me,
            state,
            running: self.running.as_ref().map(|(id, _)| id),
            files: &files,
        };
        let Some(step) = steps::next(&seen) else {
            self.last_error.clear();
            return Ok(false);
        };
        tracing::debug!(?step, "executing a snapshot step");
        match step {
            Step::Describe(id) => {
                let describe = Command::DescribeSnapshot {
                    id: id.clone(),
                    member: self.context.me.clone(),
                    part: Box::new(self.part(status)?),
                };
                self.propose(describe, &id).await?;
            }
            Step::Take(id) => self.start_job(id),
            Step::Fail(id, why) => {
                tracing::warn!(%id, why, "snapshot failed");
                let fail = Command::FailSnapshot {
                    id: id.clone(),
                    why,
                };
                self.propose(fail, &id).await?;
            }
            Step::Lose(id, why) => {
                tracing::warn!(%id, why, "snapshot file is lost");
                let lose = Command::LoseSnapshot {
                    id: id.clone(),
                    why,
                };
                self.propose(lose, &id).await?;
            }
            Step::Remove(name) => {
                let path = self.context.directory.join(&name);
                let removed = if path.is_dir() {
                    std::fs::remove_dir_all(&path)
                } else {
                    std::fs::remove_file(&path)
                };
                removed.map_err(|error| SnapshotError::io("remove", path, error))?;
                tracing::info!(name, "removed an obsolete snapshot file");
            }
        }
        self.last_error.clear();
        Ok(true)
    }

    /// Proposes a command and waits until it is also applied locally; until then the same step
    /// would be chosen again.
    async fn propose(&self, command: Command, id: &SnapshotId) -> Result<(), SnapshotError> {
        let snapshot_in = |status: &LocalStatus| status.state.snapshots.get(id).cloned();
        let mut status = self.context.status.clone();
        let before = snapshot_in(&status.borrow());
        self.context.propose.propose(command).await?;
        let seen = status.wait_for(|status| snapshot_in(status) != before);
        // A command that changes nothing is never observed, hence the timeout.
        let _ = tokio::time::timeout(POLL_INTERVAL, seen).await;
        Ok(())
    }

    fn files(&self) -> Result<BTreeMap<String, u64>, SnapshotError> {
        let dir = &self.context.directory;
        let failed = |error| SnapshotError::io("list", dir, error);
        let entries = if_exists(std::fs::read_dir(dir)).map_err(failed)?;
        let mut files = BTreeMap::new();
        for entry in entries.into_iter().flatten() {
            let entry = entry.map_err(failed)?;
            let metadata = entry.metadata().map_err(failed)?;
            let name = entry.file_name().to_string_lossy().into_owned();
            let size = if metadata.is_file() {
                metadata.len()
            } else {
                0
            };
            files.insert(name, size);
        }
        Ok(files)
    }

    fn start_job(&mut self, id: SnapshotId) {
        let dir = &self.context.directory;
        let marked = std::fs::create_dir_all(dir)
            .and_then(|()| std::fs::write(dir.join(steps::started_marker(&id)), ""));
        // An unwritable directory needs an operator, so fail the snapshot instead of retrying
        // forever.
        let refused = marked
            .err()
            .map(|error| SnapshotError::io("write to", dir, error));
        let job = SnapshotJob {
            context: Arc::clone(&self.context),
            id: id.clone(),
        };
        let task = self.handle.spawn(job.run(refused));
        self.running = Some((id, task));
    }

    /// This member's description for the snapshot.
    fn part(&self, status: &LocalStatus) -> Result<MemberPart, SnapshotError> {
        let own = &status.own;
        let member = status.state.members.get(&self.context.me);
        let member = member.ok_or(SnapshotError::NotMember)?;
        let (postgres, timeline, lsn) = match &own.postgres {
            PostgresStatus::Primary(server) => {
                ("primary", Some(server.timeline), Some(server.flushed))
            }
            PostgresStatus::Standby(server) => {
                ("standby", Some(server.timeline), Some(server.end_of_wal()))
            }
            PostgresStatus::Stopped(server) => ("stopped", Some(server.checkpoint_timeline), None),
            PostgresStatus::Empty => ("empty", None, None),
            PostgresStatus::Starting { .. } => ("starting", None, None),
            PostgresStatus::Stopping => ("stopping", None, None),
            PostgresStatus::Unresponsive { .. } => ("unresponsive", None, None),
            PostgresStatus::Unusable { .. } => ("unusable", None, None),
            PostgresStatus::Unknown { .. } => ("unknown", None, None),
        };
        let role = match member.kind {
            MemberKind::Witness => "none",
            MemberKind::Database => postgres,
        };
        Ok(MemberPart {
            node: member.node,
            kind: member.kind,
            incarnation: own.incarnation,
            postgres: role.to_owned(),
            timeline,
            lsn,
            version: own.version.clone(),
            server_version: own.server_version,
            addresses: own.addresses.clone(),
            repository: self.context.repository.clone(),
        })
    }
}
