//! Tracks whether a rewound data directory has become consistent.
//!
//! After pg_rewind, the directory is inconsistent until it has replayed up to the source's
//! position. The control file does not show this reliably: if a base backup started at the
//! checkpoint from which the rewound server replays, that backup's end record clears the state, and
//! nothing on disk shows what is left to replay.
//!
//! We therefore keep our own flag file outside PGDATA, from the rewind until the server first
//! accepts a session or is seen to have all WAL up to its minimum recovery point.

use std::sync::atomic::Ordering;

use cluster_core::Epoch;

use crate::datadir::control_data::ControlData;
use crate::{Error, Postgres, durable_file};

/// The flag file in the state directory.
pub(crate) const FLAG_FILE: &str = "rewound";

/// How far recovery of a rewound directory has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RewindState {
    /// The server has not been started since the rewind.
    NotStarted,
    /// We started the server, and it has not accepted a session yet.
    Recovering,
    /// The server was started and there is no flag file, as after a manual rewind. The control file
    /// shows whether it became consistent.
    Started,
}

impl RewindState {
    /// Whether the directory is still inconsistent.
    pub fn is_unfinished(self, control: &ControlData) -> bool {
        match self {
            RewindState::NotStarted | RewindState::Recovering => true,
            RewindState::Started => control.backup_end_required,
        }
    }
}

impl Postgres {
    /// The state according to pg_rewind's backup label, if there is one. Only the newest label
    /// counts, because a clone inherits its source's `backup_label.old`.
    pub(crate) fn rewind_state(&self) -> Option<RewindState> {
        let newest = [
            ("backup_label", RewindState::NotStarted),
            ("backup_label.old", RewindState::Started),
        ];
        let found = newest.into_iter().find_map(|(name, label)| {
            let text = durable_file::read_lossy(&self.data().join(name)).ok()??;
            Some((text, label))
        });
        let (text, label) = found?;
        if !text.contains("BACKUP METHOD: pg_rewind") {
            return None;
        }
        if label == RewindState::Started && self.has_rewind_flag() {
            return Some(RewindState::Recovering);
        }
        Some(label)
    }

    /// If the directory was rewound and is still inconsistent, the epoch of the primary that it
    /// follows.
    pub(crate) async fn rewound_for(&self) -> Option<Epoch> {
        let is_unfinished = match self.on_disk(Postgres::rewind_state).await.ok()?? {
            RewindState::Started => self.control().read().await.ok()?.backup_end_required,
            RewindState::NotStarted | RewindState::Recovering => true,
        };
        let upstream = self.config().inputs().upstream;
        is_unfinished.then(|| upstream.map_or(Epoch::NONE, |upstream| upstream.epoch))
    }

    /// Writes the flag file. Must be called after a rewind, before the directory may be started.
    pub(crate) fn set_rewind_flag(&self, source: &str) -> Result<(), Error> {
        self.state_dir().write(FLAG_FILE, source.as_bytes())?;
        self.inner.is_rewound.store(true, Ordering::Release);
        Ok(())
    }

    /// Whether the directory was rewound and the server has not accepted a session since.
    pub(crate) fn has_rewind_flag(&self) -> bool {
        self.inner.is_rewound.load(Ordering::Acquire)
    }

    /// Removes the flag file once the server has accepted a session.
    pub(crate) fn clear_rewind_flag(&self) -> Result<(), Error> {
        durable_file::remove(&self.state_dir().join(FLAG_FILE))?;
        self.inner.is_rewound.store(false, Ordering::Release);
        Ok(())
    }
}
