//! The running action, and the classification of actions.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use cluster_core::cluster::cancel::Cancellation;
use cluster_core::cluster::report::LongOperation;
use cluster_core::features::planned_work::member::restart::STARTING_PRIMARY;
use cluster_core::{Action, ClusterState, MemberView, cancellation};
use cluster_host::clock::millis;
use cluster_postgres::Progress;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// The action name of a requested restart.
pub(crate) const RESTARTING: &str = "restart";

/// The action name of [`Action::KeepDiverged`].
const KEEPING_DIVERGED: &str = "copy of diverged data";

/// The action in progress.
pub(crate) struct RunningAction {
    pub(crate) action: Action,
    pub(crate) since: Instant,
    pub(crate) progress: watch::Receiver<Progress>,
    pub(crate) detail: watch::Receiver<Option<String>>,
    pub(crate) task: JoinHandle<()>,
    /// The cluster state in which the action was chosen.
    pub(crate) began: Arc<ClusterState>,
    pub(crate) cancelled: watch::Sender<Option<Cancellation>>,
    pub(crate) appends_wal: Arc<AtomicBool>,
}

impl RunningAction {
    /// Cancels the action if its reason has ended.
    pub(crate) fn review(&self, view: &MemberView) {
        if let Some(cause) = cancellation(view, &self.began, &self.action) {
            self.cancelled.send_replace(Some(cause));
        }
    }

    /// Whether the end of WAL is changing, so that the member has no seal.
    pub(crate) fn voids_seal(&self) -> bool {
        self.appends_wal.load(Ordering::Relaxed)
    }

    pub(crate) fn busy(&self) -> LongOperation {
        let progress = *self.progress.borrow();
        LongOperation {
            with: action_name(&self.action).to_owned(),
            for_ms: millis(self.since.elapsed()),
            detail: self.detail.borrow().clone().unwrap_or_default(),
            bytes: progress
                .total_bytes
                .map(|total| (progress.done_bytes, total)),
        }
    }
}

/// Whether the named action writes or copies the data directory; all others finish quickly.
pub(crate) fn is_long(action_name: &str) -> bool {
    matches!(
        action_name,
        "initdb" | "clone" | "rewind" | "pg_upgrade" | KEEPING_DIVERGED
    )
}

pub(crate) fn action_name(action: &Action) -> &'static str {
    match action {
        Action::Idle => "nothing",
        Action::Initdb => "initdb",
        Action::Adopt => "adopt",
        Action::Promise { .. } => "promise",
        Action::Detach { .. } => "detach",
        Action::FastForward { .. } => "fast-forward",
        Action::FetchArchivedWal { .. } => "fetching archived WAL",
        Action::ReadEndOfWal { .. } => "reading the end of WAL",
        Action::ReplayEverything { .. } => "replaying all WAL",
        Action::StartSealed => "start",
        Action::Attach { .. } => "attach",
        Action::StopDiverged | Action::StopStandby => "stop",
        Action::KeepDiverged => KEEPING_DIVERGED,
        Action::Rewind { .. } => "rewind",
        Action::Clone { .. } => "clone",
        Action::Promote { .. } => "promote",
        Action::Prepare { .. } => "prepare",
        Action::Submit(_) => "notifying the Raft leader",
        Action::RestoreSignal => "standby.signal",
        Action::Open { .. } => "open",
        Action::Drain { .. } => "drain",
        Action::Undrain => "undrain",
        Action::StopForRestart { .. } | Action::StopForDemotion { .. } => "stop",
        Action::StartPrimary { .. } => STARTING_PRIMARY,
        Action::MarkUsed { .. } => "used",
        Action::Fence { .. } => "fence",
        Action::Quarantine { .. } => "quarantine",
        Action::KillForeign => "killing unmanaged processes",
        Action::RestartStandby { .. } => RESTARTING,
        Action::Reload { .. } => "reload",
        Action::SavePreviousData { .. } => "saving the pre-restore data directory",
        Action::InstallRestoredData { .. } => "installing the restored data directory",
        Action::ReinstatePreviousData => "reinstating the pre-restore data directory",
        Action::RemovePreviousData => "removing the pre-restore data directory",
        Action::Upgrade(step) => step.name(),
    }
}

/// The action's name, with the other member that it involves.
pub(crate) fn describe(action: &Action) -> String {
    let name = action_name(action);
    match action {
        Action::Clone { from, .. }
        | Action::Rewind { from, .. }
        | Action::FastForward { from, .. } => format!("{name} from {from}"),
        Action::Attach { to, .. } => format!("{name} to {to}"),
        Action::Drain { to, .. } => format!("{name} for a switchover to {to}"),
        _ => name.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clone_is_described_with_its_source() {
        let clone = Action::Clone {
            from: "m1".parse().unwrap(),
            epoch: cluster_core::Epoch(3),
            request: None,
            in_place: None,
        };
        assert_eq!(describe(&clone), "clone from m1");
        assert_eq!(describe(&Action::Initdb), "initdb");
    }
}
