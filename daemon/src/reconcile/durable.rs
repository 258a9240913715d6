//! The member's durable record outside PGDATA: incarnation, promised epoch, used epoch and marker.
//!
//! It is one small JSON file, replaced atomically and synced with its directory before any change
//! is reported. A damaged file is an error; it never falls back to defaults.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cluster_core::cluster::view::DurableState;
use cluster_host::atomic_file;
use clusterd_guard::mutants::{self, Mutant};
use parking_lot::Mutex;

/// File name in the state directory. The guard also reads it.
pub const FILE: &str = DurableState::FILE;

/// Why the record could not be read or written.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// An I/O error.
    #[error("could not {verb} {path}")]
    File {
        /// The operation that failed.
        verb: &'static str,
        /// The file.
        path: PathBuf,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// The file cannot be parsed.
    #[error(
        "{path} is damaged ({why}); this member has lost its epoch promises and must rejoin \
         empty: move {path} and the Raft directory away and run `clusterctl members replace`"
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The parse error.
        why: String,
    },
}

/// The record, cached in memory. Clones share it.
#[derive(Clone)]
pub struct DurableRecord {
    path: PathBuf,
    /// What is on disk. Never locked during I/O, because the member loop's thread reads it.
    cached: Arc<Mutex<DurableState>>,
    /// Held throughout a change.
    writing: Arc<Mutex<()>>,
}

impl DurableRecord {
    /// Reads the record. A missing file means that the member has made no promise yet.
    ///
    /// # Errors
    /// The file is unreadable or damaged.
    pub fn open(state_dir: &Path) -> Result<DurableRecord, Error> {
        let path = state_dir.join(FILE);
        let current = match fs::read_to_string(&path) {
            Ok(text) => serde_json::from_str(&text).map_err(|error| Error::Damaged {
                path: path.clone(),
                why: error.to_string(),
            })?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => DurableState::default(),
            Err(source) => {
                return Err(Error::File {
                    verb: "read",
                    path,
                    source,
                });
            }
        };
        Ok(DurableRecord {
            path,
            cached: Arc::new(Mutex::new(current)),
            writing: Arc::default(),
        })
    }

    /// The record as stored on disk.
    pub fn get(&self) -> DurableState {
        self.cached.lock().clone()
    }

    /// Changes the record and returns once it is on disk. `min_epoch` and `used` never decrease.
    ///
    /// # Errors
    /// The write failed. The file holds either version; the cache holds the old one.
    pub async fn change(
        &self,
        change: impl FnOnce(&mut DurableState) + Send + 'static,
    ) -> Result<DurableState, Error> {
        let record = self.clone();
        let written = tokio::task::spawn_blocking(move || {
            let _writing = record.writing.lock();
            let current = record.get();
            let mut new = current.clone();
            change(&mut new);
            new.min_epoch = new.min_epoch.max(current.min_epoch);
            new.used = new.used.max(current.used);
            if new != current {
                write(&record.path, &new)?;
                *record.cached.lock() = new.clone();
            }
            Ok(new)
        });
        written.await.unwrap_or_else(|error| {
            let source = io::Error::other(error.to_string());
            Err(Error::File {
                verb: "write",
                path: self.path.clone(),
                source,
            })
        })
    }
}

fn write(path: &Path, record: &DurableState) -> Result<(), Error> {
    let fail = |verb, source| Error::File {
        verb,
        path: path.to_owned(),
        source,
    };
    let text = serde_json::to_string_pretty(record)
        .map_err(|error| fail("encode", io::Error::other(error)))?;
    let options = atomic_file::Options {
        mode: 0o600,
        is_durable: !mutants::is_on(Mutant::PromisesWithoutSync),
        ..Default::default()
    };
    atomic_file::replace(path, text.as_bytes(), options).map_err(|source| fail("write", source))
}

#[cfg(test)]
mod tests {
    use cluster_core::{Epoch, Incarnation};

    use super::*;

    #[tokio::test]
    async fn min_epoch_is_persisted_and_never_decreases() {
        let dir = tempfile::tempdir().expect("a directory");
        let record = DurableRecord::open(dir.path()).expect("empty");
        let incarnation = Some(Incarnation(7));
        record
            .change(move |durable| {
                durable.min_epoch = Epoch(4);
                durable.incarnation = incarnation;
            })
            .await
            .expect("written");
        let again = DurableRecord::open(dir.path()).expect("readable");
        assert_eq!(again.get().min_epoch, Epoch(4));
        assert_eq!(again.get().incarnation, incarnation);
        let after = again
            .change(|durable| durable.min_epoch = Epoch(2))
            .await
            .expect("written");
        assert_eq!(after.min_epoch, Epoch(4));
    }

    #[tokio::test]
    async fn a_change_neither_blocks_readers_nor_shows_before_it_is_written() {
        let dir = tempfile::tempdir().expect("a directory");
        let record = DurableRecord::open(dir.path()).expect("empty");
        let reader = record.clone();
        let changed = record.change(move |durable| {
            durable.min_epoch = Epoch(4);
            let seen = reader.cached.try_lock().map(|it| it.min_epoch);
            assert_eq!(seen, Some(Epoch::NONE));
        });
        changed.await.expect("written");
        assert_eq!(record.get().min_epoch, Epoch(4));
    }

    #[test]
    fn damaged_record_is_refused_with_its_name_and_a_fix() {
        let dir = tempfile::tempdir().expect("a directory");
        fs::write(dir.path().join("member.json"), "{\"min_epoch\":").expect("written");
        let error = DurableRecord::open(dir.path())
            .err()
            .expect("refused")
            .to_string();
        assert!(
            error.contains("member.json") && error.contains("members replace"),
            "{error}"
        );
    }
}
