//! Keeps the members' addresses and the built-in CA in the state directory, so that `clusterctl` on
//! this host follows changes of both, even while this daemon is stopped.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cluster_core::model::{ClusterState, MemberName};
use cluster_host::atomic_file::{self, Options};
use serde_json::json;
use tokio::sync::watch;

use crate::raft::AppliedState;

/// `clusterctl` reads the file by this name.
const FILE: &str = "client.json";
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Runs until the cluster state is no longer published.
pub(super) async fn run(
    me: MemberName,
    state_dir: PathBuf,
    mut state: watch::Receiver<Arc<AppliedState>>,
    mut is_current: watch::Receiver<bool>,
) {
    let (mut written, mut has_warned) = (String::new(), false);
    // A state that is still being replayed could name a CA that has been replaced.
    while is_current.wait_for(|is_set| *is_set).await.is_ok() {
        let text = content(&me, &state.borrow_and_update().state);
        if text != written {
            let (path, bytes) = (state_dir.join(FILE), text.clone().into_bytes());
            let write = move || atomic_file::replace(&path, &bytes, Options::default());
            let result = tokio::task::spawn_blocking(write).await;
            if let Err(error) = result.unwrap_or_else(|error| Err(error.into())) {
                if !has_warned {
                    tracing::warn!(%error, file = FILE, "could not update the file for clusterctl");
                }
                has_warned = true;
                tokio::time::sleep(RETRY_DELAY).await;
                continue;
            }
            (written, has_warned) = (text, false);
        }
        if state.changed().await.is_err() {
            return;
        }
    }
}

/// The members' addresses as last written. Empty before the first start.
pub fn endpoints(state_dir: &Path) -> Vec<String> {
    let read = || {
        let bytes = std::fs::read(state_dir.join(FILE)).ok()?;
        let mut file: serde_json::Value = serde_json::from_slice(&bytes).ok()?;
        serde_json::from_value(file.get_mut("endpoints")?.take()).ok()
    };
    read().unwrap_or_default()
}

/// This member comes first, because it is the nearest.
fn content(me: &MemberName, state: &ClusterState) -> String {
    let mut members: Vec<_> = state.members.iter().collect();
    members.sort_by_key(|(name, _)| *name != me);
    let endpoints: Vec<&str> = members
        .iter()
        .map(|(_, member)| member.addresses.peer.as_str())
        .collect();
    let members: Vec<_> = members
        .iter()
        .map(|(name, it)| json!({ "name": name, "peer": it.addresses.peer, "kind": it.kind }))
        .collect();
    json!({ "endpoints": endpoints, "members": members, "ca": state.security.tls.bundle() })
        .to_string()
}
