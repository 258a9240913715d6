//! Stores the flush marks of all members in the state directory.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cluster_core::features::failover::state::flush_marks::FlushMarks;
use cluster_core::{Incarnation, Lsn};
use cluster_host::atomic_file::{self, Options};
use parking_lot::{Mutex, MutexGuard};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::sys::timers::interval;

const FILE: &str = "flush-marks.json";
/// Format version 1 stored only the member's own mark. It is still read.
const FILE_V1: &str = "high-water.json";
/// After a power loss of every member, a rollback by less than this is not detected.
const WRITE_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Deserialize)]
struct MarkV1 {
    incarnation: Incarnation,
    replayed: Lsn,
}

/// The marks known to this member. Clones share them.
#[derive(Clone)]
pub struct FlushMarkStore {
    path: PathBuf,
    marks: Arc<Mutex<FlushMarks>>,
}

impl FlushMarkStore {
    /// Reads the stored marks. An unreadable file is reported, and its marks come back from the
    /// other members.
    pub fn open(state_dir: &Path) -> FlushMarkStore {
        let path = state_dir.join(FILE);
        let mut marks: FlushMarks = read(&path).unwrap_or_default();
        if let Some(own) = read::<MarkV1>(&state_dir.join(FILE_V1)) {
            marks.raise(own.incarnation, own.replayed);
        }
        FlushMarkStore {
            path,
            marks: Arc::new(Mutex::new(marks)),
        }
    }

    /// How much WAL an incarnation is known to have flushed.
    pub fn of(&self, incarnation: Option<Incarnation>) -> Option<Lsn> {
        self.marks().of(incarnation?)
    }

    pub(crate) fn marks(&self) -> MutexGuard<'_, FlushMarks> {
        self.marks.lock()
    }

    /// Writes the marks whenever they have changed, until the runtime ends.
    pub(crate) async fn persist(self) {
        let mut tick = interval(WRITE_INTERVAL);
        let mut stored = FlushMarks::default();
        loop {
            tick.tick().await;
            let (path, marks) = (self.path.clone(), self.marks().clone());
            if marks == stored {
                continue;
            }
            let writing =
                tokio::task::spawn_blocking(move || replace(&path, &marks).map(|()| marks));
            match writing.await.unwrap_or_else(|error| Err(error.into())) {
                Ok(marks) => stored = marks,
                // The `state-volume` check reports the cause.
                Err(error) => tracing::debug!(%error, "could not write the flush marks"),
            }
        }
    }
}

fn read<T: DeserializeOwned>(path: &Path) -> Option<T> {
    match fs::read(path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)) {
        Ok(value) => Some(value),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => {
            tracing::warn!(path = %path.display(), %error, "could not read the flush marks");
            None
        }
    }
}

fn replace(path: &Path, marks: &FlushMarks) -> io::Result<()> {
    atomic_file::replace(path, &serde_json::to_vec(marks)?, Options::default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_of_both_formats_survive_a_restart() {
        let directory = tempfile::tempdir().expect("a directory");
        let directory = directory.path();
        let own = serde_json::json!({"incarnation": 7, "replayed": Lsn(0x500)});
        fs::write(directory.join(FILE_V1), own.to_string()).expect("written");
        let mut marks = FlushMarks::default();
        marks.raise(Incarnation(8), Lsn(0x900));
        replace(&directory.join(FILE), &marks).expect("written");
        let mark = |number| FlushMarkStore::open(directory).of(Some(Incarnation(number)));
        assert_eq!(
            [7, 8, 9].map(mark),
            [Some(Lsn(0x500)), Some(Lsn(0x900)), None]
        );
        fs::write(directory.join(FILE), "{").expect("written");
        assert_eq!([7, 8].map(mark), [Some(Lsn(0x500)), None]);
    }
}
