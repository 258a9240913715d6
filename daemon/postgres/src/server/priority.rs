//! Raises the CPU priority of the processes that a role change waits for, and restores it.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::time::Duration;

use clusterd_guard::priority;
use tokio::time::sleep;

use super::processes;
use crate::supervisor::ServerProcess;
use crate::{Error, Postmaster};

/// Without privileges, the kernel allows one change of an autogroup in this time, for the whole
/// host.
const AUTOGROUP_INTERVAL: Duration = Duration::from_millis(100);

/// The processes of a server that have been examined during one role change.
#[derive(Debug, Default)]
pub struct Examined {
    postmaster: Option<i32>,
    children: BTreeSet<i32>,
}

impl Postmaster {
    /// Raises the priority of the postmaster, and of the startup process, WAL receiver and WAL
    /// senders that are not in `examined` yet. Returns whether the server is running.
    ///
    /// # Errors
    /// The guard is unreachable.
    pub async fn raise_replication_priority(&self, examined: &mut Examined) -> Result<bool, Error> {
        let mut children = examined
            .postmaster
            .map(processes::children)
            .unwrap_or_default();
        if children.is_empty() {
            let ServerProcess::Running { pid, .. } = self.process().await? else {
                return Ok(false);
            };
            if examined.postmaster.replace(pid) != Some(pid) {
                self.supervisor.raise_priority(pid).await;
            }
            children = processes::children(pid);
        }
        for child in children {
            if !examined.children.contains(&child)
                && let Some(is_replication) = processes::is_replication(child)
            {
                examined.children.insert(child);
                if is_replication {
                    self.supervisor.raise_priority(child).await;
                }
            }
        }
        Ok(true)
    }

    /// Undoes [`Postmaster::raise_replication_priority`], also that of an earlier daemon process.
    ///
    /// # Errors
    /// The guard is unreachable.
    pub async fn restore_replication_priority(&self) -> Result<(), Error> {
        let ServerProcess::Running { pid, .. } = self.process().await? else {
            return Ok(());
        };
        let Some(normal) = normal_niceness(pid) else {
            return Ok(());
        };
        let mut raised = processes::children(pid);
        raised.retain(|child| processes::is_replication(*child) == Some(true));
        raised.push(pid);
        raised.retain(|process| niceness(*process).is_some_and(|found| found < normal));
        for process in raised {
            while priority::set(process, normal)
                .is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
            {
                sleep(AUTOGROUP_INTERVAL).await;
            }
        }
        Ok(())
    }
}

/// Restores the priority of a startup process that has ended recovery. No one waits for its exit,
/// which takes long with many shared buffers to unmap.
pub(super) fn restore_after_recovery(postmaster: i32, startup: i32) {
    if processes::parent(startup) == Some(postmaster)
        && let Some(normal) = normal_niceness(postmaster)
    {
        let _ = priority::set(startup, normal);
    }
}

/// The checkpointer's priority is never changed.
fn normal_niceness(postmaster: i32) -> Option<i32> {
    niceness(processes::checkpointer(postmaster)?)
}

fn niceness(pid: i32) -> Option<i32> {
    i32::try_from(processes::stat(pid)?.nice).ok()
}
