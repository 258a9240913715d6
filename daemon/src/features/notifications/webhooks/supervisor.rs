//! Keeps one worker running for each webhook of the settings and of the configuration file.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use cluster_core::ClusterState;
use cluster_core::features::backups::state::job::JobKind;
use cluster_core::features::settings::precedence::Source;
use cluster_core::features::settings::resolve::WEBHOOKS;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::endpoint::Endpoint;
use super::positions::Positions;
use super::worker::Worker;
use crate::config::shared::SharedSecrets;
use crate::config::{Secret, WebhookConfig};
use crate::features::status::job_store::{JobRecorder, JobStore};
use crate::reconcile::local_status::{LocalStatus, WebhookStats};
use crate::sys::tasks::{auxiliary, blocking};

/// Why a member cannot call a webhook of the settings.
pub(crate) const LACKS_SECRET: &str =
    "this member does not have its URL; repeat `clusterctl webhook add`";

/// This member's webhooks by name, with `None` if it lacks the URL.
pub(crate) fn resolve(
    in_file: &[WebhookConfig],
    secrets: &SharedSecrets,
    state: &ClusterState,
) -> BTreeMap<String, Option<WebhookConfig>> {
    let own = in_file.iter().map(|it| (it.name.clone(), Some(it.clone())));
    let mut shared = BTreeMap::new();
    for (name, setting) in &state.settings.webhooks {
        let hook = secrets.webhook(&setting.id).map(|secret| WebhookConfig {
            name: name.clone(),
            format: setting.format,
            url: secret.url,
            key: secret.key.map(Secret::new),
            min_severity: setting.min_severity,
        });
        shared.insert(name.clone(), hook);
    }
    WEBHOOKS.merge([(Source::Cluster, &shared), (Source::File, &own.collect())])
}

/// Dropping it ends the worker and withdraws the job.
pub(super) struct Running {
    hook: Option<WebhookConfig>,
    _job: JobRecorder,
    _worker: JoinSet<()>,
}

#[derive(Clone)]
pub(super) struct Supervisor {
    pub in_file: Vec<WebhookConfig>,
    pub secrets: SharedSecrets,
    pub status: watch::Receiver<Arc<LocalStatus>>,
    pub positions: watch::Sender<Positions>,
    pub stats: watch::Sender<Vec<WebhookStats>>,
    pub jobs: JobStore,
    pub running: Arc<Mutex<BTreeMap<String, Running>>>,
}

impl Supervisor {
    pub async fn run(mut self) {
        let mut used = BTreeSet::<String>::new();
        loop {
            let state = Arc::clone(&self.status.borrow_and_update().state);
            self.update(&state);
            let ids: BTreeSet<String> = state
                .settings
                .webhooks
                .values()
                .map(|hook| hook.id.clone())
                .collect();
            // A secret that has never been in use may be waiting for its setting.
            for id in &used - &ids {
                let secrets = self.secrets.clone();
                if let Err(error) = blocking(move || secrets.set_webhook(&id, None)).await {
                    tracing::warn!(%error, "could not delete the URL of a removed webhook");
                }
            }
            used = ids;
            if self.status.changed().await.is_err() {
                return;
            }
        }
    }

    /// Stops the workers of removed or changed webhooks, and starts those that are missing.
    pub fn update(&self, state: &ClusterState) {
        let wanted = resolve(&self.in_file, &self.secrets, state);
        self.stats.send_if_modified(|all| {
            let count = all.len();
            all.retain(|stats| wanted.contains_key(&stats.name));
            all.len() != count
        });
        let mut running = self.running.lock();
        running.retain(|name, it| wanted.get(name) == Some(&it.hook));
        for (name, hook) in wanted {
            running
                .entry(name)
                .or_insert_with_key(|name| self.start(name, hook));
        }
    }

    fn start(&self, name: &str, hook: Option<WebhookConfig>) -> Running {
        self.stats.send_modify(|all| {
            if all.iter().all(|stats| stats.name != name) {
                all.push(WebhookStats {
                    name: name.to_owned(),
                    ..WebhookStats::default()
                });
            }
        });
        let (job, mut task) = (self.jobs.declare(JobKind::Webhook, name), JoinSet::new());
        if let Some(hook) = hook.clone() {
            let worker = Worker {
                endpoint: Arc::new(Endpoint {
                    hook,
                    client: OnceLock::new(),
                }),
                status: self.status.clone(),
                positions: self.positions.clone(),
                stats: self.stats.clone(),
                job: job.clone(),
            };
            task.spawn(auxiliary("webhook", worker, Worker::run));
        } else {
            job.set_obstacle(Some(LACKS_SECRET.to_owned()));
        }
        Running {
            hook,
            _job: job,
            _worker: task,
        }
    }
}
