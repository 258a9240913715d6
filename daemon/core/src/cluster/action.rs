//! The actions that a member's decision can return.

use std::time::Duration;

use super::command::Command;
use super::reason::Reason;
use crate::base::{Cause, Epoch, Incarnation, Lsn, MemberName, RequestId, TimelineId};

/// How long the postmaster may be unresponsive before it counts as hung. Longer than a checkpoint
/// stall on a busy disk.
pub const UNRESPONSIVE_LIMIT: Duration = Duration::from_secs(10);

/// Where a standby gets its WAL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WalFrom {
    /// Streaming replication only.
    Primary,
    /// Streaming and the archive, because the primary no longer has all the WAL that is needed.
    Both,
    /// The archive only.
    Archive,
}

/// One step towards the desired cluster state, executed by the daemon's reconcile loop. Where it
/// matters, an action carries the epoch in which it was decided.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Do nothing.
    Idle,
    /// Run initdb to bootstrap the cluster.
    Initdb,
    /// Adopt the existing data directory by giving it a new incarnation.
    Adopt,
    /// Persist `min_epoch`.
    Promise {
        /// The new value.
        epoch: Epoch,
    },
    /// Clear `primary_conninfo` and `restore_command`, and wait for the WAL receiver to exit.
    Detach {
        /// The target epoch.
        epoch: Epoch,
    },
    /// Stream asynchronously from another sealed member up to a position, then detach and seal
    /// again.
    FastForward {
        /// The sealed member that has more WAL.
        from: MemberName,
        /// The epoch both have sealed for.
        target: Epoch,
        /// The source's latest timeline.
        timeline: TimelineId,
        /// The source's end of WAL.
        until: Lsn,
    },
    /// If the archive has more WAL, stop, append it to `pg_wal` and seal again.
    FetchArchivedWal {
        /// The forced failover.
        request: RequestId,
        /// The epoch that the member has sealed for.
        target: Epoch,
    },
    /// Seal by reading the end of WAL from `pg_wal`, on a server that is stopped, or detached with
    /// its replay blocked.
    ReadEndOfWal {
        /// The epoch to seal for.
        target: Epoch,
    },
    /// Lift a replay pause or apply delay. The delay applies again when the member next follows a
    /// primary.
    ReplayEverything {
        /// The target epoch.
        epoch: Epoch,
    },
    /// Start in recovery, without an upstream.
    StartSealed,
    /// Set `primary_conninfo` for this upstream and reload.
    Attach {
        /// The upstream member.
        to: MemberName,
        /// The primary's epoch.
        epoch: Epoch,
        /// The WAL sources to use.
        from: WalFrom,
    },
    /// Shut down a diverged standby cleanly, in preparation for a rewind.
    StopDiverged,
    /// Shut down a diverged member of a standby cluster cleanly, and copy its data for the operator.
    KeepDiverged,
    /// Run `pg_rewind`, which creates a new incarnation.
    Rewind {
        /// The primary.
        from: MemberName,
        /// The primary's epoch.
        epoch: Epoch,
    },
    /// Run `pg_basebackup` next to the old data directory, verify the copy and swap it in as a new
    /// incarnation.
    Clone {
        /// The source member.
        from: MemberName,
        /// The primary's epoch.
        epoch: Epoch,
        /// The reinit request, if any.
        request: Option<RequestId>,
        /// If set, the old data directory is removed first because both do not fit; holds the bytes
        /// needed.
        in_place: Option<u64>,
    },
    /// Persist `used`, arm the guard, promote, verify the timeline and recreate `standby.signal`.
    Promote {
        /// The granted epoch.
        epoch: Epoch,
        /// The timeline that the promotion must create.
        timeline: TimelineId,
        /// The LSN at which WAL must end before the promotion.
        start: Lsn,
    },
    /// Persist `used`, start without recovery under an armed guard, and recreate `standby.signal`.
    StartPrimary {
        /// The granted epoch.
        epoch: Epoch,
        /// The timeline that it continues.
        timeline: TimelineId,
        /// The LSN at which WAL must end before the start.
        start: Lsn,
    },
    /// Set up roles and replication slots after the promotion, before reporting `Promoted`.
    Prepare {
        /// The granted epoch.
        epoch: Epoch,
    },
    /// Send this command to the leader until it is applied.
    Submit(Box<Command>),
    /// Recreate `standby.signal` under the running primary.
    RestoreSignal,
    /// Allow client connections.
    Open {
        /// The activated epoch.
        epoch: Epoch,
    },
    /// Checkpoint, block writes, terminate client sessions and wait until the target has all WAL.
    Drain {
        /// The switchover request.
        request: RequestId,
        /// The switchover target.
        to: MemberName,
    },
    /// Allow client connections again after a cancelled switchover.
    Undrain,
    /// Checkpoint, then stop cleanly, so that the next start needs no crash recovery.
    StopForRestart {
        /// The primary's epoch.
        epoch: Epoch,
    },
    /// Checkpoint, then stop cleanly, so that the other site receives all WAL.
    StopForDemotion {
        /// The primary's epoch.
        epoch: Epoch,
    },
    /// Persist `used`, so that this epoch's grant can never be used again.
    MarkUsed {
        /// The granted epoch.
        epoch: Epoch,
    },
    /// Kill all PostgreSQL processes and verify that they are gone. If an epoch is held, `used` is
    /// persisted first.
    Fence {
        /// The cause, for the log.
        why: String,
    },
    /// Durably mark the data directory as quarantined, then kill all PostgreSQL processes.
    Quarantine {
        /// The cause, for the log.
        why: String,
    },
    /// Kill processes of this data directory that the guard did not start.
    KillForeign,
    /// Shut a standby down, because the whole cluster stops.
    StopStandby,
    /// Restart a standby.
    RestartStandby {
        /// The restart request; `None` if the restart raises a parameter or loads logical slots.
        request: Option<RequestId>,
    },
    /// Rewrite the configuration files and reload.
    Reload {
        /// The reload request.
        request: RequestId,
    },
    /// Stop PostgreSQL and move the pre-restore data directory aside, unchanged.
    SavePreviousData {
        /// The restore request.
        restore: RequestId,
    },
    /// Install the restored copy as the data directory.
    InstallRestoredData {
        /// The incarnation of the restored copy.
        incarnation: Incarnation,
    },
    /// Stop PostgreSQL and move the pre-restore data directory back, to undo a restore.
    ReinstatePreviousData,
    /// Remove the pre-restore data directory.
    RemovePreviousData,
    /// A step of a major upgrade.
    Upgrade(UpgradeStep),
}

/// A member's step in a major upgrade.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UpgradeStep {
    /// Pause the poolers and shut the primary down cleanly.
    Stop {
        /// The primary's epoch.
        epoch: Epoch,
    },
    /// Run `pg_upgrade`, which builds a new data directory beside the old one.
    Convert,
    /// Stop the standby, and build a new data directory from its files and the source's catalogs.
    Relink,
    /// Remove that directory, and whatever an interrupted `pg_upgrade` left in the old one.
    Discard,
    /// Stop PostgreSQL, and move the data directory aside.
    MoveAside,
    /// Make the new directory the data directory, and change the binaries.
    Install {
        /// Its incarnation.
        incarnation: Incarnation,
    },
    /// Change the binaries of a member without data.
    UseBinaries {
        /// Their major version.
        major: u32,
    },
}

impl UpgradeStep {
    /// The step's name in messages.
    pub fn name(self) -> &'static str {
        match self {
            UpgradeStep::Stop { .. } => "stop",
            UpgradeStep::Convert => "pg_upgrade",
            UpgradeStep::Relink => "relinking",
            UpgradeStep::Discard => "discarding the converted data directory",
            UpgradeStep::MoveAside => "moving the data directory aside",
            UpgradeStep::Install { .. } => "installing the converted data directory",
            UpgradeStep::UseBinaries { .. } => "changing the binaries",
        }
    }
}

impl Action {
    /// Whether the action leaves the server and its files unchanged, so that the last observation stays
    /// valid.
    pub fn leaves_server_unchanged(&self) -> bool {
        matches!(
            self,
            Action::Idle | Action::Promise { .. } | Action::MarkUsed { .. } | Action::Submit(_)
        )
    }

    /// The epoch that the action releases, if it is a `Release`.
    pub fn released_epoch(&self) -> Option<Epoch> {
        if let Action::Submit(command) = self
            && let Command::Release { epoch, .. } = **command
        {
            return Some(epoch);
        }
        None
    }

    /// The actions that a leaving member skips; it still fences, releases and promises.
    pub(super) fn starts_work(&self) -> bool {
        matches!(
            self,
            Action::Initdb
                | Action::StartSealed
                | Action::KeepDiverged
                | Action::Rewind { .. }
                | Action::Clone { .. }
                | Action::RestartStandby { .. }
                | Action::StartPrimary { .. }
                | Action::SavePreviousData { .. }
                | Action::InstallRestoredData { .. }
                | Action::ReinstatePreviousData
                | Action::Upgrade(_)
        )
    }

    /// Whether the action kills PostgreSQL and therefore interrupts a running one.
    pub fn kills(&self) -> bool {
        matches!(self, Action::Fence { .. } | Action::Quarantine { .. })
    }
}

/// An action and its reason.
#[derive(Clone, Debug, PartialEq)]
pub struct MemberVerdict {
    /// The action to execute.
    pub action: Action,
    /// Why the action was chosen.
    pub reason: Reason,
}

impl MemberVerdict {
    /// The epoch that this verdict gives up, and why. The member remembers it, because the server
    /// that it stops would otherwise look crashed.
    pub fn relinquishes(&self, current: Epoch) -> Option<(Epoch, Cause)> {
        match (&self.action, &self.reason) {
            (Action::Fence { why }, Reason::ReleaseGrant(..) | Reason::CannotWrite(_)) => {
                Some((current, Cause::from_text(why)))
            }
            (_, Reason::LeaseLost(epoch)) => Some((*epoch, Cause::LeaseExpired)),
            // The cause stays the same if the lease runs out before the Release is committed.
            (Action::Submit(command), _) => match &**command {
                Command::Release { epoch, why, .. } => Some((*epoch, why.clone())),
                _ => None,
            },
            _ => None,
        }
    }
}

pub(crate) fn act(action: Action, reason: Reason) -> MemberVerdict {
    MemberVerdict { action, reason }
}

pub(crate) fn idle(reason: Reason) -> MemberVerdict {
    act(Action::Idle, reason)
}

/// Kills processes that remain without a postmaster: orphaned backends, or a tool started by a
/// previous daemon process. PostgreSQL must not start while they exist.
pub(crate) fn kill_leftovers() -> MemberVerdict {
    let why = "processes remain without a postmaster".to_owned();
    act(Action::Fence { why }, Reason::Stopping)
}

/// Waits for an unresponsive postmaster, then kills it so that it can be restarted.
pub(crate) fn unresponsive(age: Duration) -> MemberVerdict {
    if age < UNRESPONSIVE_LIMIT {
        idle(Reason::Unresponsive(age))
    } else {
        act(
            Action::Fence {
                why: "it is not responding".to_owned(),
            },
            Reason::Unresponsive(age),
        )
    }
}
