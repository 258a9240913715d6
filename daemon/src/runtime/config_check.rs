//! The check `daemon-config`, which exists while the files on disk would keep the daemon from starting.

use std::sync::Arc;
use std::time::Duration;

use cluster_core::base::check::CheckResult;
use cluster_core::base::finding::Code;

use crate::reconcile::background::Findings;
use crate::sys::reexec::Reexec;

const POLL_INTERVAL: Duration = Duration::from_secs(3);
/// Limits the processes spawned for valid files that await a reload, or that only root can examine.
const VALID_FOR: Duration = Duration::from_secs(15);
const REMEDY: &str = "run `clusterd --check-config` on its host and correct what it reports";

/// Runs until the runtime ends.
pub(super) async fn run(reexec: Reexec, findings: Arc<Findings>) {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let files = reexec.clone();
        let changed = tokio::task::spawn_blocking(move || files.files_changed());
        let has_changed = changed.await.unwrap_or(true);
        let loaded = if has_changed {
            reexec.load_error().await
        } else {
            Ok(None)
        };
        let problem = match loaded {
            Ok(cause) => cause.map(|cause| format!("clusterd could not restart: {cause}")),
            Err(error) => Some(error.to_string()),
        };
        let result = problem
            .as_ref()
            .map(|text| CheckResult::failed(text, REMEDY));
        findings.set_check(Code::DaemonConfig, result);
        if has_changed && problem.is_none() {
            tokio::time::sleep(VALID_FOR).await;
        }
    }
}
