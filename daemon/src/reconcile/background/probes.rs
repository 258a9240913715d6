//! The results of the write probes, and the signs of progress while a probe waits.

use std::time::Duration;

use cluster_core::Lsn;
use cluster_core::base::lease::BootTime;
use cluster_core::base::member::Probe;
use cluster_host::clock::millis;
use cluster_postgres::Probed;

use super::{PROBE_INTERVAL, PROBE_STUCK_AFTER};
use crate::fencing::host_clock::now;

#[derive(Default)]
pub(crate) struct Probes {
    pub data: ProbeHistory,
    /// `None` while WAL is on the data volume.
    pub separate_wal: Option<ProbeHistory>,
    pub commit: ProbeHistory,
    flushed: Lsn,
    computed_at: Option<BootTime>,
}

impl Probes {
    /// The history of the volume that holds WAL.
    pub fn wal(&mut self) -> &mut ProbeHistory {
        self.separate_wal.as_mut().unwrap_or(&mut self.data)
    }

    /// Records that a volume is slow but working, which also explains a slow commit.
    pub fn note_progress(&mut self, probed: Probed) {
        let volume = match probed {
            Probed::Data => &mut self.data,
            Probed::Wal => self.wal(),
        };
        volume.progress_at = Some(now());
        self.commit.progress_at = Some(now());
    }

    pub fn note_load(&mut self, is_late: bool, has_computed: bool) {
        self.computed_at = has_computed
            .then(now)
            .or(self.computed_at.filter(|_| is_late));
    }

    pub fn computed_age_ms(&self) -> Option<u64> {
        self.computed_at.map(|at| millis(now().since(at)))
    }

    pub fn note_flushed(&mut self, flushed: Lsn) {
        if std::mem::replace(&mut self.flushed, flushed) < flushed {
            self.note_progress(Probed::Wal);
        }
    }
}

#[derive(Default)]
pub(crate) struct ProbeHistory {
    last_ok: Option<(BootTime, Duration)>,
    progress_at: Option<BootTime>,
    has_failed: bool,
}

impl ProbeHistory {
    /// Starts the clock, so that a probe that never succeeds is reported too.
    pub fn begin(&mut self) {
        self.last_ok.get_or_insert((now(), Duration::ZERO));
    }

    pub fn record(&mut self, what: &str, outcome: Result<Duration, String>) {
        self.begin();
        match &outcome {
            Ok(took) => (self.last_ok, self.progress_at) = (Some((now(), *took)), None),
            Err(error) if !self.has_failed => tracing::warn!(what, error, "write probe failed"),
            Err(_) => {}
        }
        self.has_failed = outcome.is_err();
    }

    pub fn probe(&self) -> Option<Probe> {
        let (at, took) = self.last_ok?;
        let age = now().since(at);
        Some(Probe {
            last_ok_age_ms: millis(age),
            took_ms: millis(took),
            is_stuck: age > PROBE_INTERVAL + PROBE_STUCK_AFTER,
            has_failed: self.has_failed,
            progress_age_ms: self.progress_at.map(|at| millis(now().since(at))),
        })
    }
}
