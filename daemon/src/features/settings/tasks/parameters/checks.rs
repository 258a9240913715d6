//! The periodic `startable-config` and `data-directory` checks.

use std::time::Duration;

use cluster_core::base::check::CheckResult;
use cluster_core::base::finding::Code;
use cluster_host::error_chain;
use cluster_postgres::parameters::LastPassed;
use tokio::time::{MissedTickBehavior, sleep};

use super::role;
use crate::reconcile::background::BackgroundTasks;
use crate::sys::timers::interval;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// A problem must still exist after this time: a file may have been read while it was being replaced.
const CONFIRM_AFTER: Duration = Duration::from_millis(500);

impl BackgroundTasks {
    pub(super) async fn check_startable(mut self) {
        self.findings
            .require_check(Code::StartableConfig, CHECK_INTERVAL);
        let mut last = LastPassed::default();
        let mut tick = interval(CHECK_INTERVAL);
        tick.set_missed_tick_behavior(MissedTickBehavior::Skip);
        loop {
            tick.tick().await;
            // A server that is down reports the error of its real start.
            if role(&self.postgres_status.borrow()).is_none() {
                self.findings.forget_check(Code::StartableConfig);
                let started = self.postgres_status.wait_for(|seen| role(seen).is_some());
                if started.await.is_err() {
                    return;
                }
                // Do not compete with the promotion that may follow.
                sleep(CONFIRM_AFTER).await;
            }
            let mut result = self.startable(&mut last).await;
            if result != Some(CheckResult::Passed) {
                sleep(CONFIRM_AFTER).await;
                result = self.startable(&mut last).await;
            }
            match result {
                Some(_) => self.findings.set_check(Code::StartableConfig, result),
                None => self.findings.forget_check(Code::StartableConfig),
            }
        }
    }

    /// `None` if the check could not be completed.
    async fn startable(&self, last: &mut LastPassed) -> Option<CheckResult> {
        role(&self.postgres_status.borrow())?;
        match self.postgres.restart_problem(last).await {
            Ok(None) => Some(CheckResult::Passed),
            Ok(Some(problem)) => Some(CheckResult::failed(
                format!(
                    "PostgreSQL would not restart with its current configuration: {}",
                    cluster_core::features::settings::secrets::mask_message(&problem)
                ),
                "repair the file or program that it names; for a parameter, correct the value with clusterctl settings, in the member's config file or with ALTER SYSTEM RESET",
            )),
            Err(error) => {
                tracing::debug!(%error, "could not check whether PostgreSQL would start");
                None
            }
        }
    }

    /// Periodic, because a tablespace can be created on a new file system at any time.
    pub(super) async fn check_data_directory(self) {
        self.findings
            .require_check(Code::DataDirectory, CHECK_INTERVAL);
        let mut tick = interval(CHECK_INTERVAL);
        loop {
            tick.tick().await;
            let postgres = self.postgres.clone();
            let removed =
                tokio::task::spawn_blocking(move || postgres.data().remove_lost_and_found());
            let result = removed.await.ok().map(|removed| match removed {
                Ok(()) => CheckResult::Passed,
                Err(error) => CheckResult::failed(
                    error_chain(&error),
                    "correct the permissions, or move the contents of lost+found elsewhere: backups, clones and rewinds fail on a directory that they cannot read",
                ),
            });
            self.findings.set_check(Code::DataDirectory, result);
        }
    }
}
