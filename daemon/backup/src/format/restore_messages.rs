//! The JSON lines that `clusterd-backup rebuild`, `sandbox` and `tables` print for clusterd.

use std::time::Duration;

use cluster_core::{Lsn, TimelineId};
use serde::{Deserialize, Serialize};

/// How often progress is reported.
pub const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// One line of output. A reader skips the lines that it does not know.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RestoreMessage {
    /// The restore plan.
    Plan(Planned),
    /// A step without a measure, for display.
    Step(String),
    /// How far the work has come.
    Progress(RestoreProgress),
    /// The backup is unpacked.
    Unpacked {
        /// Bytes that came from the repository.
        fetched: u64,
        /// Bytes that were on this host already.
        reused: u64,
    },
    /// The run fails because of a signal or the store. Repeating it continues the work.
    Interrupted,
    /// The run fails after it may have changed the running database.
    Incomplete,
    /// The run fails because the copy does not fit on a volume.
    NoSpace {
        /// Bytes needed.
        needs: u64,
        /// Bytes available.
        available: u64,
    },
    /// The data directory is ready.
    Done(Rebuilt),
    /// The standalone restore is running.
    Stands(RunningSandbox),
    /// The tables are in the running server.
    Tables(RestoredTables),
}

/// The result of restoring tables.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoredTables {
    /// One entry for each requested table.
    pub tables: Vec<RestoredTable>,
    /// The objects that did not come along, for display.
    pub left_out: Vec<String>,
}

/// A restored table, with its partitions and children.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoredTable {
    /// Its qualified name at the target.
    pub name: String,
    /// Its qualified name now.
    pub restored_as: String,
    /// The number of rows on both sides.
    pub rows: u64,
}

/// The progress of the current step.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreProgress {
    /// The step with its bytes, rate and time left, for display.
    pub text: String,
    /// How far WAL is replayed. `None` before replay.
    pub replayed: Option<Lsn>,
    /// The bytes of this step that are done.
    pub done_bytes: u64,
    /// Its size, if known.
    pub total_bytes: Option<u64>,
}

/// A standalone restore that is running at its target.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RunningSandbox {
    /// The data directory, which also holds the socket.
    pub folder: String,
    /// The ID of the restored backup.
    pub backup: String,
    /// The LSN up to which WAL was replayed.
    pub at: Lsn,
    /// The last replayed commit, in Unix milliseconds. `None` if there was none after the backup.
    pub newest_commit_unix_ms: Option<i64>,
}

/// The backup and timeline that a restore uses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Planned {
    /// The backup ID.
    pub backup: String,
    /// The end time of the backup, in Unix milliseconds.
    pub complete_unix_ms: i64,
    /// The timeline that recovery follows.
    pub timeline: TimelineId,
    /// The unpacked size of the backup, in bytes.
    pub bytes: u64,
    /// Why other backups cannot be used.
    pub passed_over: Vec<String>,
}

/// A data directory whose WAL ends at the recovery target.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Rebuilt {
    /// The value of `--purpose`.
    pub purpose: String,
    /// The incarnation number, from `--life`.
    pub life: u32,
    /// The ID of the restored backup.
    pub backup: String,
    /// The last timeline in its WAL.
    pub timeline: TimelineId,
    /// The LSN at which its WAL ends.
    pub end: Lsn,
    /// The last replayed commit, in Unix milliseconds. `None` if there was none after the backup.
    pub newest_commit_unix_ms: Option<i64>,
}
