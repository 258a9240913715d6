//! The `data-layout` check, which warns of a layout before an operation has to refuse it.

use std::time::Duration;

use cluster_core::base::check::CheckResult;
use cluster_core::base::finding::Code;
use tokio::time::{Instant, sleep};

use crate::reconcile::background::BackgroundTasks;

const REMEDY: &str =
    "correct the layout; until then, operations that cannot preserve it are refused";
const MIN_INTERVAL: Duration = Duration::from_secs(10);
/// The check lists every relation file, so it rests this many times as long as it ran.
const REST_FACTOR: u32 = 100;

impl BackgroundTasks {
    pub(crate) async fn check_layout(self) {
        loop {
            let began = Instant::now();
            // The write probe and the `volumes` check report a volume that cannot be read.
            let obstacles = self.postgres.volumes().layout_obstacles().await.ok();
            let result = obstacles.map(|obstacles| match obstacles.first() {
                Some(obstacle) => CheckResult::failed(obstacle.to_string(), REMEDY),
                None => CheckResult::Passed,
            });
            // A warning must clear soon after the repair.
            let has_failed = result.as_ref().and_then(CheckResult::problem).is_some();
            let longest = MIN_INTERVAL * if has_failed { 2 } else { 30 };
            self.findings.set_check(Code::DataLayout, result);
            sleep((began.elapsed() * REST_FACTOR).clamp(MIN_INTERVAL, longest)).await;
        }
    }
}
