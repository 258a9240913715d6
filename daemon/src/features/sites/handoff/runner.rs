//! Runs the migration and the protection of a promoted site on the primary's member.
//!
//! Only the outcome is recorded, so after a restart or a failover the step runs again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cluster_core::features::backups::restore_time;
use cluster_core::features::sites::commands::SiteCommand;
use cluster_core::features::sites::state::{Handoff, HandoffStep, TestRestore};
use cluster_core::{
    Assignment, ClusterState, Command, Epoch, RunKind, Settings, SettingsChange, TimelineId,
};
use cluster_host::error_chain;
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::api::handle::ClusterHandle;
use crate::features::notifications::callbacks::Callbacks;
use crate::features::sites::protection::{ProtectionError, Protector};
use crate::fencing::lease::LeaseView;
use crate::peer::messages::ProposeError;
use crate::reconcile::local_status::LocalStatus;
use crate::sys::tasks::auxiliary;

/// The delay before an outcome is proposed again.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The longest result that is stored, in characters.
const DETAIL_LIMIT: usize = 1000;

/// Why a step failed.
#[derive(Debug, thiserror::Error)]
enum StepError {
    #[error("could not apply the backup settings of the other site: {0}")]
    InvalidSettings(String),
    #[error("could not apply the backup settings of the other site")]
    Propose(#[from] ProposeError),
    #[error("on_handoff failed ({0}); its output is in the log of the primary")]
    Hook(String),
    #[error(
        "the primary has no backup repository: run `clusterctl backup enable REPOSITORY`, and \
         then `clusterctl handoff protect`"
    )]
    NoRepository,
    #[error(transparent)]
    Protection(#[from] ProtectionError),
}

/// An attempt of a step that falls to this member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Job {
    attempt: u64,
    epoch: Epoch,
    timeline: TimelineId,
}

fn job_of(status: &LocalStatus, step: HandoffStep) -> Option<Job> {
    let epoch = status.state.granted()?;
    let attempt = status.state.site.handoff.as_ref()?.attempt(step)?;
    (epoch.holder == status.me && epoch.is_activated).then_some(Job {
        attempt,
        epoch: epoch.epoch,
        timeline: epoch.timeline,
    })
}

/// Runs the steps of a handoff that fall to this member.
#[derive(Clone)]
pub(crate) struct StepRunner {
    pub cluster: ClusterHandle,
    pub lease: Arc<dyn LeaseView>,
    pub callbacks: Callbacks,
    /// `None` without a backup repository.
    pub protector: Option<Protector>,
}

impl StepRunner {
    /// Spawns one task per step, so that a long backup does not delay the hook.
    pub(crate) fn start(self, runtime: &Handle, shutdown: &watch::Receiver<bool>) {
        for step in [HandoffStep::Migration, HandoffStep::Protection] {
            let task = auxiliary("handoff", self.clone(), move |it| async move {
                it.run(step).await
            });
            let mut shutdown = shutdown.clone();
            runtime.spawn(async move {
                tokio::select! {
                    biased;
                    _ = shutdown.wait_for(|stop| *stop) => {}
                    () = task => {}
                }
            });
        }
    }

    async fn run(&self, step: HandoffStep) {
        let mut updates = self.cluster.subscribe();
        loop {
            let status = Arc::clone(&updates.borrow_and_update());
            let job = job_of(&status, step);
            let Some(job) = job.filter(|_| status.serves_as_primary(self.lease.as_ref())) else {
                if updates.changed().await.is_err() {
                    return;
                }
                continue;
            };
            let superseded = async {
                let changed = updates.wait_for(|now| job_of(now, step) != Some(job));
                changed.await.is_ok()
            };
            tokio::select! {
                is_open = superseded => if !is_open { return },
                () = self.complete(step, job, &status.state) => {}
            }
        }
    }

    /// Performs the step and proposes its outcome. Never returns; the caller drops it once the
    /// attempt has ended or the primary has changed.
    async fn complete(&self, step: HandoffStep, job: Job, state: &ClusterState) {
        let result = match step {
            HandoffStep::Migration => self
                .migrate(job)
                .await
                .map(|text| (text, TestRestore::NotRun)),
            _ => self.protect(state).await,
        };
        let is_success = result.is_ok();
        let (detail, test_restore) = result.unwrap_or_else(|error| {
            let test_restore = match error {
                StepError::Protection(ProtectionError::Verification { .. }) => TestRestore::Failed,
                _ => TestRestore::NotRun,
            };
            (error_chain(&error), test_restore)
        });
        let is_typed = self.cluster.local_status().state.has_typed_events();
        if !is_success {
            tracing::warn!(%step, cause = detail, "a step after the promotion of this site failed");
        }
        let end = Command::Site(Box::new(SiteCommand::EndStep {
            step,
            attempt: job.attempt,
            is_success,
            detail: detail.chars().take(DETAIL_LIMIT).collect(),
            test_restore: is_typed.then_some(test_restore),
        }));
        loop {
            if let Err(error) = self.cluster.propose(end.clone()).await {
                tracing::debug!(%step, %error, "could not record the end of a step; will retry");
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Discovery and PgBouncer follow the new primary by themselves, as after a failover.
    async fn migrate(&self, job: Job) -> Result<String, StepError> {
        let settings = match self.protector {
            Some(_) => self.copy_backup_settings().await?,
            None => "no repository for scheduled backups".to_owned(),
        };
        let hook = match self.callbacks.on_handoff(job.epoch, job.timeline).await {
            None => "no on_handoff hook is configured",
            Some(Ok(())) => "on_handoff succeeded",
            Some(Err(cause)) => return Err(StepError::Hook(cause)),
        };
        Ok(format!("{settings}; {hook}"))
    }

    /// Only sets keys that have their default, so a concurrent change of others does not matter.
    async fn copy_backup_settings(&self) -> Result<String, StepError> {
        let state = Arc::clone(&self.cluster.local_status().state);
        let missing = missing_settings(&state.settings, &state.site.other_backup_settings);
        if missing.is_empty() {
            return Ok("no backup settings to copy".to_owned());
        }
        let (change, problems) = SettingsChange::read(&missing);
        if !problems.is_empty() {
            return Err(StepError::InvalidSettings(problems.join("; ")));
        }
        let command = Command::ChangeSettings {
            change: Box::new(change),
            expected: None,
            by: "handoff".to_owned(),
        };
        self.cluster.propose(command).await?;
        let keys: Vec<&str> = missing.iter().map(|it| it.key.as_str()).collect();
        Ok(format!("copied {}", keys.join(", ")))
    }

    async fn protect(&self, state: &ClusterState) -> Result<(String, TestRestore), StepError> {
        let Some(protector) = &self.protector else {
            if expects_backups(state) {
                return Err(StepError::NoRepository);
            }
            let text = "no test restore, because backups are not enabled";
            return Ok((text.to_owned(), TestRestore::NotRun));
        };
        let stored = protector.full_backup().await?;
        let id = stored.entry.id.clone();
        if !self
            .cluster
            .local_status()
            .own
            .health
            .backups
            .reads_repository
        {
            let text = format!(
                "took backup {id}; no test restore, because the primary has no private key"
            );
            return Ok((text, TestRestore::NotRun));
        }
        let rto_ms = protector.verify(stored, &state.settings.recovery).await?;
        let restore_time = restore_time::suffix(rto_ms);
        let text = format!("backup {id} passed a test restore{restore_time}");
        Ok((text, TestRestore::Passed { rto_ms }))
    }
}

/// Whether the site is unprotected without a repository: after a disaster, or if the other site
/// took backups. A pair that never had any stays as healthy as it was.
fn expects_backups(state: &ClusterState) -> bool {
    let site = &state.site;
    let copied = missing_settings(&Settings::default(), &site.other_backup_settings);
    !site.handoff.as_ref().is_some_and(Handoff::is_completion)
        || copied.iter().any(|it| it.key.ends_with("backup_schedule"))
}

/// The other site's settings for which this site still has the default, or the schedule that
/// `backup enable` has set. Such a schedule is never turned off.
fn missing_settings(own: &Settings, other: &BTreeMap<String, String>) -> Vec<Assignment> {
    let own: BTreeMap<String, String> = own.rows().into_iter().collect();
    let defaults: BTreeMap<String, String> = Settings::default().rows().into_iter().collect();
    let is_missing = |key: &String, value: &String| {
        let (own, default) = (own.get(key), defaults.get(key));
        let kind = RunKind::ALL.into_iter().find(|kind| kind.key() == key);
        let is_initial = kind.is_some_and(|it| own.is_some_and(|own| own == it.initial_schedule()));
        (own == default || is_initial && default != Some(value)) && own != Some(value)
    };
    let missing = other.iter().filter(|(key, value)| is_missing(key, value));
    let assign = |(key, value): (&String, &String)| Assignment {
        key: key.clone(),
        value: value.clone(),
        member: None,
    };
    missing.map(assign).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_schedule_of_this_site_is_kept() {
        let own = Settings {
            backup_schedule: "daily 03:00".parse().expect("a schedule"),
            ..Settings::default()
        };
        let other = [
            ("backup_schedule", "every 6h"),
            ("verify_schedule", "daily 05:00"),
        ];
        let other = other.map(|(key, value)| (key.to_owned(), value.to_owned()));
        let missing = missing_settings(&own, &BTreeMap::from(other));
        let keys: Vec<&str> = missing.iter().map(|it| it.key.as_str()).collect();
        assert_eq!(keys, ["verify_schedule"]);
    }

    #[test]
    fn an_initial_schedule_is_replaced_but_not_turned_off() {
        for kind in RunKind::ALL {
            let with = |value: &str| {
                let assignment = Assignment {
                    key: kind.key().to_owned(),
                    value: value.to_owned(),
                    member: None,
                };
                let (change, _) = SettingsChange::read(&[assignment]);
                change.applied_to(&Settings::default())
            };
            let own = with(kind.initial_schedule());
            for (value, copied) in [("every 6h", 1), ("off", 0)] {
                let other = with(value).rows().into_iter().collect();
                assert_eq!(missing_settings(&own, &other).len(), copied, "{kind:?}");
            }
        }
    }
}
