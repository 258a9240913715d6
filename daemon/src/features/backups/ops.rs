//! Verifies and prunes backups on request, with the commands that the schedules use.

use std::sync::Arc;

use cluster_core::features::backups::state::run::Verdict;
use cluster_core::{BackupOutcome, RunKind};
use cluster_proto::v1;
use tokio::sync::Mutex;

use super::cli::{BackupCli, verification};
use super::jobs::base_backup::Backups;
use super::manual_job::RunningJob;
use super::setup::RepositorySetup;
use crate::api::error::OpError;
use crate::api::handle::ClusterHandle;
use crate::features::restore::ops::no_repository;
use crate::fencing::lease::LeaseView;

/// This member's access to the backup repository.
pub(crate) struct RepositoryOperations {
    pub cluster: ClusterHandle,
    pub lease: Arc<dyn LeaseView>,
    pub backups: Option<Backups>,
    pub cli: Option<BackupCli>,
    pub setup: Option<Arc<RepositorySetup>>,
    /// Held during a request. Two verifications would clear each other's copy.
    pub running: Mutex<()>,
}

impl RepositoryOperations {
    pub async fn verify(
        &self,
        request: v1::VerifyBackupRequest,
    ) -> Result<v1::VerifyBackupReply, OpError> {
        let status = self.cluster.local_status();
        let mut settings = status.state.settings.recovery.clone();
        if let Some(level) = &request.level {
            settings.verify_level = level
                .parse()
                .map_err(|error| OpError::invalid(format!("level: {error}")))?;
        }
        let (mut cli, database) = self.repository()?;
        let _running = self.running.try_lock().map_err(|_| self.busy())?;
        let mut reply = v1::VerifyBackupReply {
            member: status.me.to_string(),
            level: settings.verify_level.as_str().to_owned(),
            ..v1::VerifyBackupReply::default()
        };
        if request.dry_run {
            reply.backup = Some(self.find_backup(request.backup.as_deref()).await?);
            return Ok(reply);
        }
        let job = RunningJob::begin(self.backups()?, RunKind::Verify, &request.by);
        // A scheduled verification may run at the same time, and clears its own directory.
        cli.scratch.set_file_name("manual");
        let by = format!("--by={}", request.by);
        let is_named = request.backup.is_some();
        let backup = request.backup.map(|id| format!("--backup={id}"));
        let mut arguments = vec![by.as_str()];
        arguments.extend(backup.as_deref());
        let verdict = match cli.verify_report(database, &settings, &arguments).await {
            Ok(report) => {
                reply.text = report.text();
                let result = verification(report);
                reply.backup = result.backup;
                reply.problems = result.problems;
                reply.rto_ms = result.rto_ms;
                result.verdict
            }
            Err(error) => {
                reply.text = format!("{error}\n");
                reply.problems = vec![error.to_string()];
                Verdict::Failed
            }
        };
        let backup = reply.backup.as_deref().unwrap_or("unknown");
        let result = format!(
            "{}, backup {backup}: {}",
            verdict.as_str(),
            reply.problems.join("; ")
        );
        // Passing a weaker check, or that of an older backup, says too little about the latest one.
        let latest = status
            .state
            .catalogue
            .iter()
            .max_by_key(|it| it.ended_unix_ms);
        let is_latest = !is_named || latest.is_some_and(|latest| latest.id == backup);
        // An upgrade may have replaced the database meanwhile.
        let is_latest =
            is_latest && self.cluster.local_status().state.system_identifier == Some(database);
        if verdict != Verdict::Successful {
            job.keep_result(Some(&result));
        } else if is_latest && settings.verify_level >= status.state.settings.recovery.verify_level
        {
            job.keep_result(None);
        }
        reply.verdict = Some(verdict.as_str().to_owned());
        Ok(reply)
    }

    pub async fn prune(
        &self,
        request: v1::PruneBackupsRequest,
    ) -> Result<v1::PruneBackupsReply, OpError> {
        let status = self.cluster.local_status();
        let mut settings = status.state.settings.recovery.clone();
        settings.keep_window_ms = request.keep_window_ms.unwrap_or(settings.keep_window_ms);
        settings.keep_at_least = request.keep_at_least.unwrap_or(settings.keep_at_least);
        if settings.keep_at_least == 0 {
            return Err(OpError::invalid("keep_at_least: must be at least 1"));
        }
        let (cli, database) = self.repository()?;
        let sees_majority = status.with_view(self.lease.now(), |view| {
            let recent = view
                .reports
                .values()
                .filter(|seen| seen.age <= view.times.lease);
            recent.count() > view.state.members.len() / 2
        });
        if !sees_majority {
            return Err(self.refusal("there is no quorum, so the settings may be out of date"));
        }
        let _running = self.running.try_lock().map_err(|_| self.busy())?;
        let mut reply = v1::PruneBackupsReply {
            member: status.me.to_string(),
            keep_window_ms: settings.keep_window_ms,
            keep_at_least: settings.keep_at_least,
            ..v1::PruneBackupsReply::default()
        };
        if request.dry_run {
            let plan = cli.plan_prune(database, &settings).await;
            let plan = plan.map_err(|error| self.refusal(error))?;
            (reply.text, reply.would_delete) = (plan.text, plan.expired);
            return Ok(reply);
        }
        let job = RunningJob::begin(self.backups()?, RunKind::Prune, &request.by);
        let pruning = cli.prune(database, &status.state, &settings, &request.by);
        (reply.text, reply.has_failed) = match pruning.await {
            BackupOutcome::Pruned { what } => (what, false),
            other => (other.failure().unwrap_or_default(), true),
        };
        job.keep_result(reply.has_failed.then_some(&reply.text));
        Ok(reply)
    }

    /// Returns the repository and this cluster's system identifier.
    fn repository(&self) -> Result<(BackupCli, u64), OpError> {
        let cli = self.cli.as_ref();
        let cli = cli.ok_or_else(|| no_repository(&self.cluster))?;
        let database = cli.database(&self.cluster.local_status());
        Ok((cli.clone(), database.map_err(|error| self.refusal(error))?))
    }

    /// Returns the ID of the wanted backup, or else of the latest.
    async fn find_backup(&self, wanted: Option<&str>) -> Result<String, OpError> {
        let listed = self.backups()?.list().await;
        if let Some(error) = listed.read_error {
            return Err(self.refusal(error));
        }
        let mut ids = listed.backups.into_iter().map(|backup| backup.id);
        let found = ids.rfind(|id| wanted.is_none_or(|wanted| wanted == id));
        found.ok_or_else(|| {
            OpError::Refused(match wanted {
                Some(id) => {
                    format!("there is no readable backup {id}; see `clusterctl backup list`")
                }
                None => "there is no readable backup; run `clusterctl backup create`".to_owned(),
            })
        })
    }

    pub async fn cancel(&self, by: &str) -> Result<(), OpError> {
        if self.backups()?.cancel(by).await {
            Ok(())
        } else {
            Err(self.refusal("no backup that can be cancelled is running"))
        }
    }

    fn backups(&self) -> Result<&Backups, OpError> {
        let backups = self.backups.as_ref();
        backups.ok_or_else(|| no_repository(&self.cluster))
    }

    pub fn setup(&self) -> Result<Arc<RepositorySetup>, OpError> {
        self.setup
            .clone()
            .ok_or_else(|| self.refusal("a witness has no repository"))
    }

    fn busy(&self) -> OpError {
        self.refusal("another requested verification or prune is running")
    }

    fn refusal(&self, cause: impl std::fmt::Display) -> OpError {
        OpError::Refused(format!("{}: {cause}", self.cluster.local_status().me))
    }
}
