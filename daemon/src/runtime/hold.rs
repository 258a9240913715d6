//! Delays a task until a takeover has stopped the old server.

use tokio::sync::watch;

/// Runs `task` once the hold is released, or never if the hold is dropped first.
pub(super) async fn run_when_released(
    mut release: watch::Receiver<bool>,
    task: impl Future<Output = ()>,
) {
    if release.wait_for(|go| *go).await.is_ok() {
        task.await;
    }
}
