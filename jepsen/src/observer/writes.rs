//! Measures write outages as they happen, and how much of each is spent on replay.

use std::time::Duration;

use cluster_tests::clients::writer::clock;
use cluster_tests::cluster::host::Host;
use cluster_tests::faults::slowdown::Work;

use crate::checker::availability::Outage;
use crate::workload::Workloads;

const INTERVAL: Duration = Duration::from_millis(50);
/// Replay that never ends is no excuse.
const MAX_REPLAY: Duration = Duration::from_secs(60);

/// The outages since a fault.
pub struct WriteWatch {
    /// The possible candidates, each with its replay time since the last write.
    candidates: Vec<(Host, Duration)>,
    /// The time of the last acknowledged write, or of the fault.
    pub last_write: Duration,
    /// The outage with the longest unexplained part, which may not have ended.
    pub worst: Outage,
}

impl WriteWatch {
    /// Starts at the time `since`.
    pub fn new(since: Duration, candidates: impl Iterator<Item = Host>) -> Self {
        Self {
            candidates: candidates.map(|host| (host, Duration::ZERO)).collect(),
            last_write: since,
            worst: Outage::default(),
        }
    }

    /// Waits for the next sample and takes it.
    pub fn sample(&mut self, workload: &Workloads) {
        let began = clock();
        std::thread::sleep(INTERVAL);
        let now = clock();
        for write in workload.acknowledged_after(self.last_write) {
            self.extend_outage(write);
            self.last_write = write;
            self.candidates
                .iter_mut()
                .for_each(|(_, replay)| *replay = Duration::ZERO);
        }
        for (host, replay) in &mut self.candidates {
            if self.last_write < began && Work::Replay.is_busy(host) {
                *replay += now - began;
            }
        }
        self.extend_outage(now);
    }

    fn extend_outage(&mut self, until: Duration) {
        let replay = self.candidates.iter().map(|(_, replay)| *replay).max();
        let outage = Outage {
            length: until.saturating_sub(self.last_write),
            replay: replay.unwrap_or_default().min(MAX_REPLAY),
        };
        if outage.unexplained() > self.worst.unexplained() {
            self.worst = outage;
        }
    }
}
