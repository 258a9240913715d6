//! The results of a member's actions.

use super::view::{ConflictKind, CopyState, InsufficientSpace};
use crate::base::{Epoch, Lsn, RequestId, SealReport};

/// The reason for releasing a grant that the `pre_promote` callback refused.
pub const PRE_PROMOTE_REFUSED: &str = "pre_promote refused it";

/// The outcome of a successful action, for the member loop to record.
#[derive(Debug)]
pub enum ActionOutcome {
    /// Nothing to record.
    Plain,
    /// The end of WAL was read from the files.
    Sealed(SealReport),
    /// The archive was read for this request. There is a new seal if that has extended the WAL.
    FetchedArchive(RequestId, Option<SealReport>),
    /// The server was stopped because its WAL has diverged.
    NeedsRewind,
    /// In a standby cluster, the upstream cannot be followed.
    Conflict(ConflictKind),
    /// The upstream has changed since the conflict was found.
    ConflictOutdated,
    /// The result of an attempt to copy diverged data.
    Copied(CopyState),
    /// The data directory was rewound or replaced and is a new incarnation.
    Rejoined {
        /// The operator request that this completes, if any.
        request: Option<RequestId>,
    },
    /// The data directory cannot be rewound and needs a clone.
    RewindImpossible,
    /// There is not enough disk space for a clone.
    NoSpace(InsufficientSpace),
    /// The roles and replication slots exist.
    Prepared(Epoch),
    /// The `pre_promote` callback refused the promotion.
    Refused(Epoch),
    /// Client sessions have ended and the switchover target has flushed all WAL.
    Drained(RequestId, Lsn),
    /// Clients are admitted again.
    Undrained,
    /// The primary of this epoch was shut down for a planned restart.
    StoppedForRestart(Epoch),
    /// The primary of this epoch was shut down because its site is being demoted.
    StoppedForDemotion(Epoch),
    /// The primary of this epoch was shut down for a major upgrade.
    StoppedForUpgrade(Epoch),
    /// An operator request was completed.
    RequestDone(RequestId),
}

/// Where an action failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailedAt {
    /// On this host, although its source was reachable, so another method may work.
    Local,
    /// On another member, which is no fault of this one.
    Remote,
    /// It is not known.
    Unknown,
}
