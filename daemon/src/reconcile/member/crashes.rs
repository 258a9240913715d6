//! Notices a standby whose server keeps crashing. It is back within seconds each time, so no other
//! check fails for long enough. The history has the crashes of a primary.

use std::time::Duration;

use cluster_core::base::check::CheckResult;
use cluster_core::base::lease::BootTime;
use cluster_core::{PostgresStatus, Reason};

/// This many crashes within [`WINDOW`] are reported.
const LIMIT: usize = 3;
const WINDOW: Duration = Duration::from_secs(600);

/// The recent crashes of this member's standby server.
#[derive(Default)]
pub(crate) struct Crashes {
    /// The daemon had no reason to stop the server when it last saw it run.
    was_following: bool,
    times: Vec<BootTime>,
}

impl Crashes {
    /// Takes an observation with the decision about it, and returns the check if it fails.
    pub(super) fn observe(
        &mut self,
        postgres: &PostgresStatus,
        reason: &Reason,
        now: BootTime,
    ) -> Option<CheckResult> {
        match postgres {
            PostgresStatus::Standby(_) | PostgresStatus::Primary(_) => {
                self.was_following = matches!(reason, Reason::Following(..));
            }
            PostgresStatus::Stopped(stopped) => {
                let is_crash = std::mem::take(&mut self.was_following) && !stopped.clean;
                self.times.extend(is_crash.then_some(now));
            }
            _ => {}
        }
        self.times.retain(|at| now.since(*at) < WINDOW);
        (self.times.len() >= LIMIT).then(|| {
            let minutes = WINDOW.as_secs() / 60;
            CheckResult::failed(
                format!("the server has crashed at least {LIMIT} times in {minutes} minutes"),
                "on its host, look for the cause in `clusterctl logs`, and for a lack of memory in `dmesg`",
            )
        })
    }
}
