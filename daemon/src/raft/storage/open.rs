//! Opens the Raft store and validates all of it before this member may vote.
//!
//! The directory contains `log/` (the storage engine), `mark` (the store mark) and `snapshot` (the
//! state machine). A store that is damaged, truncated or older than its mark is rejected, never
//! repaired: it may have lost votes or acknowledged entries, so the member must rejoin under a new
//! node id.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use cluster_host::files;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::engine::{Change, SledEngine};
use super::mark::{MarkFile, StoreMark};
use super::{codec, durable};
use crate::raft::types::{Entry, Identity, LogId, Vote};

/// Holds a peer's proof that the store was rolled back.
pub(super) const REFUSAL_FILE: &str = "rolled-back";

/// Why the Raft store cannot be used. Messages name the file and the remedy.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The store is corrupt.
    #[error(
        "the Raft store {path} is damaged: {why}. This member must not vote again under its \
         node ID. Move {directory} aside, restart clusterd, and run `clusterctl members \
         replace {member}`"
    )]
    Damaged {
        /// The affected file or record.
        path: PathBuf,
        /// The directory to move aside.
        directory: PathBuf,
        /// The member to replace.
        member: String,
        /// The damage that was found.
        why: String,
    },
    /// The store was rolled back to an earlier state.
    #[error(
        "the Raft store {path} was rolled back: {why}. This member must not vote again under \
         its node ID. Move {directory} aside, restart clusterd, and run `clusterctl members \
         replace {member}`"
    )]
    RolledBack {
        /// The affected file.
        path: PathBuf,
        /// The directory to move aside.
        directory: PathBuf,
        /// The member to replace.
        member: String,
        /// The evidence of the rollback.
        why: String,
    },
    /// The store was written by a newer version.
    #[error(
        "the Raft store {path} was written by a newer version of clusterd: {why}; run that \
         version (nothing was changed)"
    )]
    TooNew {
        /// The affected file.
        path: PathBuf,
        /// The unsupported content.
        why: String,
    },
    /// Another process has the store open.
    #[error("the Raft store {path} is in use by another process (is clusterd already running?)")]
    InUse {
        /// The locked file.
        path: PathBuf,
    },
    /// An I/O error occurred.
    #[error("could not open the Raft store {path}: {source}")]
    Io {
        /// The file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The writer thread could not be spawned.
    #[error("could not start the writer thread of the Raft store: {source}")]
    Thread {
        /// The underlying error.
        source: io::Error,
    },
}

/// Keys of the store. Entries sort by index because the index is big-endian.
pub mod key {
    /// The vote. Term and node are one record, so that they change atomically.
    pub const VOTE: &[u8] = b"m/vote";
    /// The last committed log id known at the last append.
    pub const COMMITTED: &[u8] = b"m/committed";
    /// The last log id that was purged.
    pub const PURGED: &[u8] = b"m/purged";
    /// The store's identity.
    pub const IDENTITY: &[u8] = b"m/identity";
    /// The store mark.
    pub const MARK: &[u8] = b"m/mark";
    /// The prefix of log entry keys.
    pub const ENTRY: &[u8] = b"e/";

    /// The key of the entry at `index`.
    pub fn entry(index: u64) -> Vec<u8> {
        [ENTRY, &index.to_be_bytes()].concat()
    }
}

/// Everything the store holds.
#[derive(Clone, Debug, Default)]
pub struct Contents {
    /// The last vote.
    pub vote: Option<Vote>,
    /// The last committed log id known.
    pub committed: Option<LogId>,
    /// The last log id that was purged.
    pub purged: Option<LogId>,
    /// The store's identity.
    pub identity: Option<Identity>,
    /// The log entries, by index.
    pub entries: BTreeMap<u64, Entry>,
    /// The store mark.
    pub mark: StoreMark,
}

impl Contents {
    /// The id of the last entry, or of the last purged one if the log is empty.
    pub fn last_log_id(&self) -> Option<LogId> {
        self.entries
            .last_key_value()
            .map(|(_, entry)| entry.log_id)
            .or(self.purged)
    }
}

/// Opens and validates the store in `directory`, and increments its open count.
pub fn open(
    directory: &Path,
    member: &str,
) -> Result<(SledEngine, MarkFile, Contents), StoreError> {
    let context = OpenContext { directory, member };
    let mark_path = directory.join("mark");
    let log_path = directory.join("log");
    let io_error = |path: &Path| {
        let path = path.to_owned();
        move |source| StoreError::Io { path, source }
    };
    durable::create_dir(directory).map_err(io_error(directory))?;
    let refusal = directory.join(REFUSAL_FILE);
    if let Some(why) = files::if_exists(files::read_lossy(&refusal)).map_err(io_error(&refusal))? {
        return Err(context.rolled_back(&log_path.join("db"), why));
    }
    let had_log = log_path.join("db").exists();
    let (mark_file, file_mark) = if mark_path.exists() {
        MarkFile::open(&mark_path).map_err(io_error(&mark_path))?
    } else if had_log {
        let why = "the mark file is missing although the log exists".to_owned();
        return Err(context.damaged(&mark_path, why));
    } else {
        (
            MarkFile::create(&mark_path).map_err(io_error(&mark_path))?,
            Some(StoreMark::default()),
        )
    };
    let Some(file_mark) = file_mark else {
        return Err(context.damaged(
            &mark_path,
            "both slots of the mark file are invalid".to_owned(),
        ));
    };
    if !had_log && file_mark.boot > 0 {
        let why = format!(
            "the file is missing, but the mark file records {} writes",
            file_mark.sequence
        );
        return Err(context.rolled_back(&log_path.join("db"), why));
    }
    let mut records =
        SledEngine::open(&log_path).map_err(|error| context.engine_error(&log_path, error))?;
    let pairs = records
        .load()
        .map_err(|error| context.engine_error(&log_path, error))?;
    let mut contents = context.read(&log_path, pairs)?;
    if file_mark.is_later_than(contents.mark) {
        let why = format!(
            "the mark file records {} writes in {} starts, but the log has {} writes in {} \
             starts",
            file_mark.sequence, file_mark.boot, contents.mark.sequence, contents.mark.boot
        );
        return Err(context.rolled_back(&log_path.join("db"), why));
    }
    record_open(&mut records, &mark_file, &mut contents).map_err(io_error(&log_path))?;
    Ok((records, mark_file, contents))
}

/// Increments the open count durably in the log and the mark file, before any other write.
fn record_open(
    records: &mut SledEngine,
    mark_file: &MarkFile,
    contents: &mut Contents,
) -> io::Result<()> {
    let mark = StoreMark {
        boot: contents.mark.boot + 1,
        nonce: rand::random(),
        // Restarts alone must not let a rolled-back store catch up with what its peers have seen.
        sequence: contents.mark.sequence,
    };
    let record = codec::encode(&mark).map_err(io::Error::other)?;
    records.write(vec![Change::Put(key::MARK.to_vec(), record)])?;
    mark_file.write(mark)?;
    mark_file.sync()?;
    contents.mark = mark;
    Ok(())
}

struct OpenContext<'a> {
    directory: &'a Path,
    member: &'a str,
}

impl OpenContext<'_> {
    fn damaged(&self, path: &Path, why: String) -> StoreError {
        StoreError::Damaged {
            path: path.to_owned(),
            directory: self.directory.to_owned(),
            member: self.member.to_owned(),
            why,
        }
    }

    fn rolled_back(&self, path: &Path, why: String) -> StoreError {
        StoreError::RolledBack {
            path: path.to_owned(),
            directory: self.directory.to_owned(),
            member: self.member.to_owned(),
            why,
        }
    }

    /// Classifies an error from opening or reading the storage engine.
    fn engine_error(&self, log: &Path, error: io::Error) -> StoreError {
        let path = log.join("db");
        let text = error.to_string();
        if text.contains("could not acquire lock") || error.kind() == io::ErrorKind::WouldBlock {
            return StoreError::InUse { path };
        }
        match error.kind() {
            io::ErrorKind::PermissionDenied
            | io::ErrorKind::StorageFull
            | io::ErrorKind::NotFound
            | io::ErrorKind::ReadOnlyFilesystem => StoreError::Io {
                path,
                source: error,
            },
            _ => self.damaged(&path, text),
        }
    }

    fn read(&self, log: &Path, pairs: Vec<(Vec<u8>, Vec<u8>)>) -> Result<Contents, StoreError> {
        let mut contents = Contents::default();
        for (key, value) in &pairs {
            if let Some(index) = key.strip_prefix(key::ENTRY) {
                let index = <[u8; 8]>::try_from(index)
                    .map(u64::from_be_bytes)
                    .map_err(|_| {
                        self.damaged(
                            log,
                            format!("invalid log entry key \"{}\"", key.escape_ascii()),
                        )
                    })?;
                let what = format!("entry {index}");
                let entry: Entry = self.record(log, &what, value)?;
                if entry.log_id.index != index {
                    let why = format!("{what} contains index {}", entry.log_id.index);
                    return Err(self.damaged(log, why));
                }
                contents.entries.insert(index, entry);
                continue;
            }
            match key.as_slice() {
                key::VOTE => contents.vote = Some(self.record(log, "the vote", value)?),
                key::COMMITTED => {
                    contents.committed = Some(self.record(log, "the committed index", value)?);
                }
                key::PURGED => {
                    contents.purged = Some(self.record(log, "the purge point", value)?)
                }
                key::IDENTITY => contents.identity = Some(self.record(log, "identity", value)?),
                key::MARK => contents.mark = self.record(log, "the store mark", value)?,
                _ => {
                    let why = format!("unknown key {}", String::from_utf8_lossy(key));
                    return Err(StoreError::TooNew {
                        path: log.to_owned(),
                        why,
                    });
                }
            }
        }
        self.check(log, contents)
    }

    fn record<T: Serialize + DeserializeOwned>(
        &self,
        log: &Path,
        what: &str,
        value: &[u8],
    ) -> Result<T, StoreError> {
        codec::decode(value).map_err(|error| match error {
            codec::CodecError::Version { .. } | codec::CodecError::Unsupported { .. } => {
                StoreError::TooNew {
                    path: log.to_owned(),
                    why: format!("{what}: {error}"),
                }
            }
            codec::CodecError::Truncated { .. } | codec::CodecError::Checksum => {
                self.damaged(log, format!("{what}: {error}"))
            }
        })
    }

    /// Checks that the log starts at the purge point, has no gap, and has a vote.
    fn check(&self, log: &Path, mut contents: Contents) -> Result<Contents, StoreError> {
        if let Some(purged) = contents.purged {
            // Releases up to 0.2.0 recorded the position of a purge before they deleted the entries.
            contents.entries = contents.entries.split_off(&(purged.index + 1));
        }
        let mut expected = contents.purged.map(|purged| purged.index + 1);
        for index in contents.entries.keys() {
            if expected.is_some_and(|expected| expected != *index)
                || (expected.is_none() && *index != 0)
            {
                let why = format!(
                    "entry {} is missing before entry {index}",
                    expected.unwrap_or(0)
                );
                return Err(self.damaged(log, why));
            }
            expected = Some(index + 1);
        }
        // Group formation writes entry 0 before voting; any later entry requires a vote.
        let needs_vote = contents.last_log_id().is_some_and(|last| last.index > 0);
        if contents.vote.is_none() && needs_vote {
            return Err(self.damaged(log, "the log has entries but no vote".to_owned()));
        }
        Ok(contents)
    }
}
