//! Reports a failing `archive_command` from the member's config file.

use std::time::Duration;

use cluster_core::model::cluster::check::CheckResult;

use crate::sys::timers::interval;

use super::BackgroundTasks;

const CHECK: &str = "archive-command";
const CHECK_EVERY: Duration = Duration::from_secs(5);

impl BackgroundTasks {
    /// Runs until the runtime ends.
    pub async fn watch_archive_command(self) {
        self.findings.require_check(CHECK, CHECK_EVERY);
        let mut tick = interval(CHECK_EVERY);
        loop {
            tick.tick().await;
            if self.serving_epoch().is_none() {
                self.findings.set_check(CHECK, None);
            } else if let Ok(file) = self.postgres.sessions().failing_archive_file().await {
                let result = file.map_or(CheckResult::Passed, |file| {
                    CheckResult::failed(
                        format!("archive_command fails for {file}"),
                        "see its output in the server log; pg_wal grows until it succeeds",
                    )
                });
                self.findings.set_check(CHECK, Some(result));
            }
        }
    }
}
