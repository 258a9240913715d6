//! Keeps each webhook's delivery position in a local file and in Raft.
//!
//! The file covers restarts, also while some member lacks feature version 6 and Raft refuses the
//! positions. Raft covers leader changes. Both may lag, which only causes duplicates.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cluster_core::ClusterState;
use cluster_core::features::notifications::commands::WebhooksCommand;
use cluster_core::features::security::commands::SecurityCommand;
use cluster_host::atomic_file;
use cluster_host::clock::{millis, wall_clock};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::config::WebhookConfig;
use crate::reconcile::local_status::{LocalStatus, Propose};
use crate::sys::tasks::auxiliary;

const FILE_NAME: &str = "webhooks.json";
const FILE_VERSION: u32 = 1;
/// A new webhook also gets the events of this long before the daemon started. This covers clock
/// skew, and what a leader of release 0.1.0 had not sent yet.
const LOOKBACK: Duration = Duration::from_secs(60);
/// The usual time between two proposals, and between two attempts to write the file.
const BATCH_INTERVAL: Duration = Duration::from_secs(5);

/// Where delivery to one webhook continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Cursor {
    /// Until there is a position, delivery starts with the events of this time. An index would not
    /// do, because a member may be far behind when it first sees the webhook.
    since_unix_ms: u64,
    /// The log index up to which no event is left to deliver.
    position: Option<u64>,
    /// The webhook is only in the settings, so the cursor lasts as long as that setting.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_setting: bool,
}

/// The content of the file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Positions {
    version: u32,
    /// The cluster whose log the positions refer to.
    cluster_id: Option<String>,
    webhooks: BTreeMap<String, Cursor>,
}

impl Positions {
    fn empty() -> Positions {
        Positions {
            version: FILE_VERSION,
            cluster_id: None,
            webhooks: BTreeMap::new(),
        }
    }

    fn read(path: &Path) -> io::Result<Positions> {
        let stored: Positions = match std::fs::read(path) {
            Ok(bytes) => serde_json::from_slice(&bytes)?,
            Err(error) if error.kind() == ErrorKind::NotFound => Positions::empty(),
            Err(error) => return Err(error),
        };
        if stored.version != FILE_VERSION {
            let message = format!("unknown format version {}", stored.version);
            return Err(io::Error::other(message));
        }
        Ok(stored)
    }

    /// Returns the cursors of these webhooks and of the settings. New ones start at `since_unix_ms`.
    fn for_hooks(&self, hooks: &[WebhookConfig], since_unix_ms: u64) -> Positions {
        let new = Cursor {
            since_unix_ms,
            position: None,
            is_setting: false,
        };
        let mut webhooks = self.webhooks.clone();
        webhooks.retain(|_, cursor| cursor.is_setting);
        for hook in hooks {
            let cursor = self.webhooks.get(&hook.name).copied();
            webhooks.insert(
                hook.name.clone(),
                Cursor {
                    is_setting: false,
                    ..cursor.unwrap_or(new)
                },
            );
        }
        Positions {
            version: FILE_VERSION,
            cluster_id: self.cluster_id.clone(),
            webhooks,
        }
    }

    /// Follows the webhooks of the settings, and adopts the positions in Raft where they are ahead.
    /// Returns whether anything changed.
    fn merge(&mut self, state: &ClusterState) -> bool {
        let Some(identity) = &state.identity else {
            return false;
        };
        let (shared, count) = (&state.settings.webhooks, self.webhooks.len());
        self.webhooks
            .retain(|name, cursor| !cursor.is_setting || shared.contains_key(name));
        let mut is_changed = self.webhooks.len() != count;
        for name in shared.keys() {
            self.webhooks.entry(name.clone()).or_insert_with(|| {
                is_changed = true;
                Cursor {
                    since_unix_ms: millis(wall_clock().saturating_sub(LOOKBACK)),
                    position: None,
                    is_setting: true,
                }
            });
        }
        if !self.webhooks.is_empty() && self.cluster_id.as_ref() != Some(&identity.id.0) {
            self.cluster_id = Some(identity.id.0.clone());
            for cursor in self.webhooks.values_mut() {
                cursor.position = None;
            }
            is_changed = true;
        }
        for (name, position) in &state.security.webhooks.positions {
            is_changed |= self.advance(name, *position);
        }
        is_changed
    }

    /// Moves a webhook's position forward. Returns whether it changed.
    pub fn advance(&mut self, name: &str, position: u64) -> bool {
        match self.webhooks.get_mut(name) {
            Some(cursor) if cursor.position < Some(position) => {
                cursor.position = Some(position);
                true
            }
            _ => false,
        }
    }

    /// Returns the index after which a new leader, whose state is current, continues.
    pub fn resume(&mut self, name: &str, state: &ClusterState) -> u64 {
        self.merge(state);
        let Some(cursor) = self.webhooks.get_mut(name) else {
            return 0;
        };
        let newest = state.history.last().map_or(0, |entry| entry.index);
        let since = cursor.since_unix_ms;
        let position = cursor.position.unwrap_or_else(|| {
            let first = state.history.iter().find(|entry| entry.at_unix_ms >= since);
            first.map_or(newest, |entry| entry.index.saturating_sub(1))
        });
        // A file from a log that a quorum recovery discarded could be ahead of the history.
        let position = position.min(newest);
        cursor.position = Some(position);
        position
    }

    fn known(&self) -> BTreeMap<String, u64> {
        let cursors = self.webhooks.iter();
        cursors
            .filter_map(|(name, cursor)| Some((name.clone(), cursor.position?)))
            .collect()
    }
}

/// Loads the positions, and starts the tasks that record every change to them.
pub(super) fn start(
    hooks: &[WebhookConfig],
    state_dir: &Path,
    status: watch::Receiver<Arc<LocalStatus>>,
    proposer: Arc<dyn Propose>,
) -> watch::Sender<Positions> {
    let path = state_dir.join(FILE_NAME);
    let since = wall_clock().saturating_sub(LOOKBACK);
    let (stored, since_unix_ms) = match Positions::read(&path) {
        Ok(stored) => (stored, millis(since)),
        Err(error) => {
            tracing::warn!(
                path = %path.display(),
                %error,
                "could not read the webhook positions; events may be sent again"
            );
            (Positions::empty(), 0)
        }
    };
    let positions = watch::Sender::new(stored.for_hooks(hooks, since_unix_ms));
    tokio::spawn(auxiliary(
        "webhook positions",
        (path, stored, positions.subscribe()),
        |(path, stored, positions)| save(path, stored, positions),
    ));
    tokio::spawn(auxiliary(
        "webhook replication",
        (positions.clone(), status, proposer),
        |(positions, status, proposer)| replicate(positions, status, proposer),
    ));
    positions
}

/// Writes the file whenever the positions differ from its content, `stored`.
async fn save(path: PathBuf, mut stored: Positions, mut positions: watch::Receiver<Positions>) {
    let mut is_failing = false;
    loop {
        let latest = positions.borrow_and_update().clone();
        if latest != stored {
            if let Err(error) = write(path.clone(), &latest).await {
                if !is_failing {
                    tracing::warn!(
                        path = %path.display(),
                        %error,
                        "could not save the webhook positions; retrying"
                    );
                }
                is_failing = true;
                sleep(BATCH_INTERVAL).await;
                continue;
            }
            stored = latest;
            is_failing = false;
        }
        if positions.changed().await.is_err() {
            return;
        }
    }
}

async fn write(path: PathBuf, positions: &Positions) -> io::Result<()> {
    let content = serde_json::to_vec(positions)?;
    let options = atomic_file::Options::default();
    tokio::task::spawn_blocking(move || atomic_file::replace(&path, &content, options)).await?
}

/// Follows the positions in Raft and, on the leader, proposes the local ones when they differ.
async fn replicate(
    positions: watch::Sender<Positions>,
    mut status: watch::Receiver<Arc<LocalStatus>>,
    proposer: Arc<dyn Propose>,
) {
    let mut changes = positions.subscribe();
    loop {
        let latest = Arc::clone(&status.borrow_and_update());
        positions.send_if_modified(|positions| positions.merge(&latest.state));
        let known = changes.borrow_and_update().known();
        if latest.raft.is_ready_leader && known != latest.state.security.webhooks.positions {
            let command = WebhooksCommand::RecordPositions {
                positions: known.clone(),
            };
            let command = SecurityCommand::Webhooks(command);
            if let Err(error) = proposer.propose(command.into()).await {
                tracing::debug!(%error, "could not record the webhook positions in Raft");
            }
            // Leadership often moves after a change of primary, and waits for this record.
            let has_passed_activation = |positions: &Positions| {
                let change = status.borrow().state.last_change();
                let end = change.and_then(|change| Some(change.activation?.index));
                let mut cursors = positions.webhooks.iter();
                cursors
                    .any(|(name, cursor)| known.get(name).copied() < end && end <= cursor.position)
            };
            let _ = timeout(BATCH_INTERVAL, changes.wait_for(has_passed_activation)).await;
            continue;
        }
        tokio::select! {
            changed = status.changed() => if changed.is_err() { return },
            _ = changes.changed() => {}
        }
    }
}
