//! The sandboxes that are running on this member.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;

use cluster_backup::format::restore_messages::RunningSandbox;
use cluster_host::files;
use jiff::Timestamp;
use tokio::process::{Child, ChildStdin, Command};
use tokio::sync::watch;

use super::worker::STOP_LIMIT;

/// A sandbox that accepts connections.
#[derive(Clone, Debug)]
pub struct Sandbox {
    /// The name of its directory.
    pub id: String,
    /// Where it is, and what it contains.
    pub copy: RunningSandbox,
    /// When it is removed.
    pub until: Timestamp,
}

/// A process that works on a temporary copy. Dropping it ends the process, and then removes the copy.
pub(crate) struct CopyProcess {
    /// `None` only during the drop.
    child: Option<Child>,
    dir: PathBuf,
}

impl CopyProcess {
    pub fn spawn(mut command: Command, dir: PathBuf) -> io::Result<CopyProcess> {
        let child = Some(command.spawn()?);
        Ok(CopyProcess { child, dir })
    }

    pub fn child(&mut self) -> &mut Child {
        self.child.as_mut().expect("it has not been dropped")
    }
}

impl Drop for CopyProcess {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            let dir = std::mem::take(&mut self.dir);
            tokio::spawn(async move {
                // Waiting closes its standard input.
                let _ = child.wait().await;
                // Files that were being unpacked may have appeared after its own cleanup.
                let _ = tokio::fs::remove_dir_all(dir).await;
            });
        }
    }
}

/// Each sandbox by ID, with the standard input of its process. Closing that ends it.
#[derive(Clone, Default)]
pub struct Sandboxes(watch::Sender<BTreeMap<String, (Sandbox, Option<ChildStdin>)>>);

impl Sandboxes {
    /// Lists the sandbox until its process has exited.
    pub(crate) fn add(&self, sandbox: Sandbox, mut process: CopyProcess) {
        let (all, id, dir) = (
            self.0.clone(),
            sandbox.id.clone(),
            sandbox.copy.folder.clone(),
        );
        all.send_modify(|all| {
            drop(all.insert(id.clone(), (sandbox, process.child().stdin.take())))
        });
        tokio::spawn(async move {
            let _ = process.child().wait().await;
            all.send_modify(|all| drop(all.remove(&id)));
            tracing::info!(dir, "removed the standalone restore");
        });
    }

    /// The running sandboxes.
    pub fn list(&self) -> Vec<Sandbox> {
        self.0
            .borrow()
            .values()
            .map(|(sandbox, _)| sandbox.clone())
            .collect()
    }

    /// Stops a sandbox and waits for its removal. Returns `None` if there is none with this ID.
    pub async fn stop(&self, id: &str) -> Option<Sandbox> {
        let mut found = None;
        self.0.send_modify(|all| {
            if let Some((sandbox, input)) = all.get_mut(id) {
                (found, *input) = (Some(sandbox.clone()), None);
            }
        });
        let mut all = self.0.subscribe();
        all.wait_for(|all| !all.contains_key(id)).await.ok()?;
        found
    }
}

/// Removes standalone restores left by an earlier daemon. Most remove themselves when it exits.
pub(super) async fn remove_leftovers(dir: PathBuf) {
    let leftovers = files::list(&dir).unwrap_or_default();
    tokio::time::sleep(STOP_LIMIT).await;
    for copy in leftovers {
        let _ = tokio::fs::remove_dir_all(copy).await;
    }
}
