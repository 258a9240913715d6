//! Resolves a recovery target to one WAL record on one timeline, by reading the archive.
//!
//! PostgreSQL is then configured to stop at that record, so the outcome of recovery can be checked
//! exactly.

mod by_record;
mod by_time;
mod downloads;
mod events;
mod last_commit;
mod replayable;
mod route;
mod stop;
mod timeline_wal;

use std::fmt;

use cluster_core::Lsn;
use jiff::Timestamp;

pub use last_commit::LocalWal;
pub use replayable::replayable;
pub use route::Route;
pub(crate) use route::choose;
pub use stop::Stop;

use crate::{Error, Manifest};

/// A recovery target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    /// The end of the WAL archive.
    Latest,
    /// Every commit up to and including this time.
    Time(Timestamp),
    /// Every record up to and including this LSN.
    Lsn(Lsn),
    /// Up to and including this transaction.
    Xid(u64),
    /// Up to the restore point with this name.
    Name(String),
}

impl fmt::Display for Target {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Target::Latest => write!(out, "everything that was archived"),
            Target::Time(at) => write!(out, "{at}"),
            Target::Lsn(at) => write!(out, "{at}"),
            Target::Xid(xid) => write!(out, "transaction {xid}"),
            Target::Name(name) => write!(out, "restore point `{name}`"),
        }
    }
}

impl Target {
    /// The time in Unix milliseconds, if the target is one.
    pub fn unix_ms(&self) -> Option<i64> {
        match self {
            Target::Time(at) => Some(at.as_millisecond()),
            _ => None,
        }
    }

    /// False if the manifest alone shows that the backup ended after this target.
    pub(crate) fn may_follow(&self, backup: &Manifest) -> bool {
        match self {
            Target::Latest | Target::Xid(_) | Target::Name(_) => true,
            Target::Time(at) => backup.ended_unix_ms <= at.as_millisecond(),
            Target::Lsn(at) => backup.end <= *at,
        }
    }
}

/// Runs a search, which blocks while it fetches and reads segments.
async fn search<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let outcome = tokio::task::spawn_blocking(work).await;
    outcome.map_err(|_| Error::Aborted("the WAL search"))?
}
