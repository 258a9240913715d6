//! The commands that change the replicated cluster state, and the reasons for rejecting them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::model::backup::catalog::CataloguedBackup;
use crate::model::backup::restore::{RestoreSpec, RestoredCopy};
use crate::model::backup::run::{BackupOutcome, RunKind};
use crate::model::backup::snapshot::{MemberPart, Origin, SnapshotFile};
use crate::model::cluster::lease::Preset;
use crate::model::cluster::member::{Addresses, SealReport, Tags};
use crate::model::cluster::missing_members::MissingMembers;
use crate::model::cluster::state::{FastForward, Identity};
use crate::model::operations::request::{RequestKind, RequestOutcome, Step};
use crate::model::operations::schedule::{DueTime, ScheduleSlot, ScheduledAction};
use crate::model::replication::sync_bypass::SyncBypass;
use crate::model::settings::Durability;
use crate::model::{
    Epoch, Incarnation, Lsn, MemberKind, MemberName, NodeId, RequestId, Settings, SettingsChange,
    SnapshotId, SyncQuorum, SyncQuorumId, TimelineId,
};

/// A command with its format version and the proposer's wall-clock time. The time is only displayed
/// in the history and never affects whether the command is accepted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StampedCommand {
    /// The command format version. A member stops if it encounters an unknown version.
    pub version: u16,
    /// The proposer's time, in Unix milliseconds.
    pub at_unix_ms: u64,
    /// The command.
    pub command: Command,
}

/// The command format this build writes.
pub const COMMAND_VERSION: u16 = 1;

/// An initial member of the Raft group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct InitialMember {
    /// The member name.
    pub name: MemberName,
    /// The Raft node id: the member's position in the sorted member list.
    pub node: NodeId,
    /// Database or witness.
    pub kind: MemberKind,
    /// Its gRPC address.
    pub peer: String,
}

/// A change to the replicated cluster state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum Command {
    /// Forms the cluster. This is the first command of a new Raft group.
    Form {
        /// The cluster's identity.
        identity: Identity,
        /// The initial members.
        members: Vec<InitialMember>,
        /// The initial settings.
        settings: Box<Settings>,
    },
    /// Changes nothing. A leader becomes ready once its own no-op, identified by `by` and `start`,
    /// is applied.
    Noop {
        /// The proposing node.
        by: NodeId,
        /// The proposing process.
        start: String,
    },
    /// Updates a member's announced addresses, tags and incarnation.
    Describe {
        /// The member.
        member: MemberName,
        /// Its addresses.
        addresses: Addresses,
        /// Its tags.
        tags: Tags,
        /// The incarnation of its data directory.
        incarnation: Option<Incarnation>,
    },
    /// Chooses the member that creates or supplies the initial data directory.
    Initialize {
        /// The chosen member.
        member: MemberName,
    },
    /// Records that the initial data directory exists.
    Initialized {
        /// The member that created it.
        member: MemberName,
        /// PostgreSQL's system identifier.
        system_identifier: u64,
        /// The data directory's timeline.
        timeline: TimelineId,
    },
    /// Starts a new epoch, allowing one member to promote onto a given timeline.
    Grant(Box<Grant>),
    /// Directs a sealed member to fetch WAL from a more advanced one.
    FastForward(Box<FastForward>),
    /// Stops the renewal of an epoch's lease.
    Revoke {
        /// The epoch to revoke.
        epoch: Epoch,
        /// The reason code.
        reason: String,
    },
    /// Records that the holder's PostgreSQL processes are gone and its grant is consumed.
    Release {
        /// The released epoch.
        epoch: Epoch,
        /// The holder.
        member: MemberName,
        /// A description of the reason.
        why: String,
    },
    /// Records that the holder has left recovery.
    Promoted {
        /// The holder's epoch.
        epoch: Epoch,
        /// The holder.
        member: MemberName,
        /// The LSN at which its timeline forked.
        fork: Lsn,
    },
    /// Proposes a new sync quorum, which becomes live in addition to the existing ones.
    Propose {
        /// The quorum. Its id must be the latest id plus one.
        rule: SyncQuorum,
    },
    /// Records that a sync quorum has flushed every commit acknowledged so far. Older quorums are
    /// removed, and after the epoch's first activation the primary accepts clients.
    Activate {
        /// The current epoch.
        epoch: Epoch,
        /// The quorum to activate.
        rule: SyncQuorumId,
        /// The LSN that the quorum has flushed.
        at: Lsn,
        /// The standbys that have flushed it: at least `k` members of the quorum.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        by: BTreeMap<MemberName, Incarnation>,
    },
    /// Withdraws a proposed sync quorum that never took effect and never will.
    Withdraw {
        /// The current epoch.
        epoch: Epoch,
        /// The quorum to withdraw.
        rule: SyncQuorumId,
    },
    /// Changes the synchronous replication settings. The leader then adjusts the sync quorum step
    /// by step.
    SetDurability(Box<Durability>),
    /// Changes settings atomically.
    ChangeSettings {
        /// The settings to change.
        change: Box<SettingsChange>,
        /// The revision that the change is based on, or `None` to skip the check.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        expected: Option<u64>,
        /// The actor and the reason.
        by: String,
    },
    /// Changes the timing preset. The previous lease length applies until `SettleLease`.
    SetPreset {
        /// The new preset.
        preset: Preset,
    },
    /// Records that every lease of the previous length has expired.
    SettleLease,
    /// Submits an operator request.
    Ask {
        /// The id chosen by the client.
        id: RequestId,
        /// The requested operation.
        kind: RequestKind,
        /// The actor and the reason.
        by: String,
    },
    /// Advances a request.
    Step {
        /// The request id.
        id: RequestId,
        /// The new step.
        step: Step,
    },
    /// Ends a request, because it completed, failed or was cancelled.
    End {
        /// The request id.
        id: RequestId,
        /// The result.
        outcome: RequestOutcome,
    },
    /// Schedules a switchover or restart.
    Schedule(Box<ScheduleSpec>),
    /// Cancels a scheduled action.
    Unschedule {
        /// The slot to clear.
        slot: ScheduleSlot,
        /// The actor.
        by: String,
    },
    /// Turns a due schedule into a request, or drops it if that request would be rejected.
    BeginScheduled {
        /// The schedule id.
        id: RequestId,
    },
    /// Drops a scheduled action.
    DropScheduled {
        /// The schedule id.
        id: RequestId,
        /// A description of the reason.
        why: String,
    },
    /// Puts a member into maintenance mode.
    BeginMaintenance(Box<MaintenanceSpec>),
    /// Takes a member out of maintenance mode.
    EndMaintenance {
        /// The member.
        member: MemberName,
        /// The actor or the reason.
        by: String,
    },
    /// Suspends automatic actions.
    Pause {
        /// The actor.
        by: String,
    },
    /// Resumes automatic actions.
    Resume {
        /// The actor.
        by: String,
    },
    /// Adds a member. Its node id is the log index of this entry.
    AddMember {
        /// The member name.
        member: MemberName,
        /// Database or witness.
        kind: MemberKind,
        /// Its gRPC address.
        peer: String,
        /// The actor.
        by: String,
    },
    /// Removes a member permanently.
    RemoveMember {
        /// The member.
        member: MemberName,
        /// Remove it even if that reduces fault tolerance.
        force: bool,
        /// The actor.
        by: String,
    },
    /// Readmits a member with an empty disk. Its new node id is the log index of this entry.
    ReplaceMember {
        /// The member.
        member: MemberName,
        /// Its new gRPC address.
        peer: String,
        /// The actor.
        by: String,
    },
    /// Records that the node id of an added or replaced member has become a voter.
    Replaced {
        /// The member.
        member: MemberName,
    },
    /// Starts a cluster snapshot.
    BeginSnapshot {
        /// The id chosen by the member that received the request.
        id: SnapshotId,
        /// The snapshot's parameters.
        wish: SnapshotSpec,
    },
    /// Adds a member's part to a snapshot.
    DescribeSnapshot {
        /// The snapshot id.
        id: SnapshotId,
        /// The member.
        member: MemberName,
        /// The member's state.
        part: Box<MemberPart>,
    },
    /// Records that a snapshot's file is complete.
    CompleteSnapshot {
        /// The snapshot id.
        id: SnapshotId,
        /// The member that took the snapshot.
        member: MemberName,
        /// The file.
        file: SnapshotFile,
    },
    /// Aborts a snapshot. A completed snapshot is not affected.
    FailSnapshot {
        /// The snapshot id.
        id: SnapshotId,
        /// The error message.
        why: String,
    },
    /// Records that the file of a completed snapshot no longer exists.
    LoseSnapshot {
        /// The snapshot id.
        id: SnapshotId,
        /// A description of the reason.
        why: String,
    },
    /// Starts a scheduled backup, verification or prune run.
    BeginBackup {
        /// The kind of run.
        #[serde(default, skip_serializing_if = "RunKind::is_backup")]
        what: RunKind,
        /// The scheduled time, in Unix milliseconds.
        due_unix_ms: u64,
        /// The member that performs the run.
        taker: MemberName,
        /// Identifies that member's daemon process.
        daemon_start: String,
    },
    /// Records the end of a scheduled run.
    EndBackup {
        /// The log index at which the run began.
        run: u64,
        /// The member that performed the run.
        member: MemberName,
        /// The result.
        outcome: BackupOutcome,
    },
    /// Updates the backup catalog with changes in the repository.
    TellBackups {
        /// The backups to add or update.
        stored: Vec<CataloguedBackup>,
        /// The ids of the backups to remove.
        gone: Vec<String>,
    },
    /// Records in the history that commits bypassed synchronous replication.
    TellBypass(Box<SyncBypass>),
    /// Records in the history that a failover is waiting for members, with a description of the
    /// data at risk without them.
    TellMissing(Box<MissingMembers>, String),
    /// Chooses the standby leader of a standby cluster. It streams from the remote primary, and the
    /// other members stream from it.
    LeadStandbys {
        /// The new standby leader.
        member: MemberName,
        /// A description of the reason.
        why: String,
    },
    /// Resets the timeline ledger to the timeline of the remote cluster or of the initial data
    /// directory.
    BeginOn {
        /// The timeline that the members are on.
        timeline: TimelineId,
    },
    /// Records that the initial data directory was restored from a snapshot.
    Restored {
        /// The member that supplies the data directory.
        member: MemberName,
        /// The origin of the data.
        origin: Box<Origin>,
        /// The cluster settings at the time of the snapshot.
        settings: Box<Settings>,
    },
    /// Starts an in-place point-in-time recovery of the cluster. One member begins to restore a
    /// copy.
    BeginRestore {
        /// The id chosen by the client.
        id: RequestId,
        /// The restore's parameters.
        wish: Box<RestoreSpec>,
    },
    /// Records that the restored copy is complete and ends at the recovery target.
    RestoreCopied {
        /// The restore id.
        id: RequestId,
        /// The member that restored the copy.
        member: MemberName,
        /// The restored copy.
        copy: Box<RestoredCopy>,
    },
    /// Aborts a restore that has not yet affected the cluster.
    FailRestore {
        /// The restore id.
        id: RequestId,
        /// The error message.
        why: String,
    },
    /// Starts a new generation from the restored copy or, for an undo, from the pre-restore data.
    TurnGeneration {
        /// The restore id.
        restore: RequestId,
    },
    /// Makes a restore final and discards the pre-restore data.
    ConfirmRestore {
        /// The restore id.
        id: RequestId,
        /// The actor and the reason.
        by: String,
    },
    /// Cancels or reverts a restore.
    UndoRestore {
        /// The restore id.
        id: RequestId,
        /// The actor and the reason.
        by: String,
    },
    /// Every member checks its data for corruption.
    RequestScrub {
        /// The actor and the reason.
        by: String,
    },
    /// A scrub has confirmed corruption.
    RecordCorruption {
        /// The corrupt member.
        member: MemberName,
        /// What was found.
        detail: String,
    },
    /// A member that was corrupt has passed a scrub.
    ClearCorruption {
        /// The member.
        member: MemberName,
    },
}

/// The parameters of a scheduled action.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ScheduleSpec {
    /// The id of the resulting request, chosen by the client.
    pub id: RequestId,
    /// The action.
    pub work: ScheduledAction,
    /// When the action is due.
    pub due: DueTime,
    /// Whether to replace an existing schedule in the same slot. Otherwise that causes a rejection.
    pub replaces: bool,
    /// The actor and the reason.
    pub by: String,
}

/// The parameters of a maintenance window.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MaintenanceSpec {
    /// The member.
    pub member: MemberName,
    /// When maintenance ends automatically, in Unix milliseconds.
    pub until_unix_ms: u64,
    /// The end time, formatted for display.
    pub until: String,
    /// Start maintenance even if that reduces fault tolerance.
    pub force: bool,
    /// The actor and the reason.
    pub by: String,
}

/// The parameters of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SnapshotSpec {
    /// The member that is backed up and keeps the file.
    pub taker: MemberName,
    /// The public keys to encrypt for. Empty for no encryption.
    pub recipients: Vec<String>,
    /// The actor and the reason.
    pub by: String,
}

/// A member's permission to promote. It can be used once and has no expiry; the lease limits it in
/// time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Grant {
    /// The new epoch: the latest epoch plus one.
    pub epoch: Epoch,
    /// The member to promote.
    pub member: MemberName,
    /// The incarnation of its data directory.
    pub incarnation: Incarnation,
    /// The timeline that it must promote onto.
    pub timeline: TimelineId,
    /// Its current timeline.
    pub parent: TimelineId,
    /// The end of its WAL.
    pub start: Lsn,
    /// The epoch's first sync quorum.
    pub first_rule: SyncQuorum,
    /// The sealed members from which it was chosen.
    pub sealed: Vec<SealReport>,
    /// The ids of the sync quorums that were live at the time of the decision.
    pub live: Vec<SyncQuorumId>,
    /// The reason code.
    pub reason: String,
    /// A description of the possible data loss, if any.
    pub loss: Option<String>,
}

/// Why a command was rejected. The cluster state is unchanged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Rejected {
    /// The command is not valid in the current cluster state.
    #[error("{0}")]
    WrongMoment(String),
    /// The command names the wrong epoch.
    #[error("stale command: it names epoch {given}, but epoch {due} is expected")]
    WrongEpoch {
        /// The epoch in the command.
        given: Epoch,
        /// The expected epoch.
        due: Epoch,
    },
    /// The epoch is in the wrong phase.
    #[error("epoch {epoch} is {phase}, but the command requires it to be {needed}")]
    WrongPhase {
        /// The epoch.
        epoch: Epoch,
        /// The current phase.
        phase: String,
        /// The required phase.
        needed: &'static str,
    },
    /// No such member.
    #[error("there is no member `{0}` (see `clusterctl list`)")]
    UnknownMember(MemberName),
    /// The member's data directory has a different incarnation than the command names.
    #[error("stale command: the data directory of {member} has been replaced or rewound")]
    WrongIncarnation {
        /// The member.
        member: MemberName,
    },
    /// The live sync quorums changed after the decision was made.
    #[error("stale command: the synchronous quorum changed after the decision was made")]
    LiveChanged,
    /// A sync quorum has an invalid id, epoch, member set or LSN.
    #[error("{0}")]
    BadRule(String),
    /// In `strict` mode, a sync quorum must require at least `k_min` acknowledgements.
    #[error("synchronous quorum of {k} standbys rejected: mode strict requires at least {k_min}")]
    BelowMinimum {
        /// The number of acknowledgements that the quorum requires.
        k: u32,
        /// The configured minimum.
        k_min: u32,
    },
    /// Too many sync quorum proposals are open. One must be activated or withdrawn first.
    #[error("{0} synchronous quorum proposals are already open")]
    TooManyProposals(usize),
    /// Only a proposal can be withdrawn, not the epoch's first or the activated sync quorum.
    #[error("synchronous quorum {0} is not an open proposal of this epoch")]
    NotAProposal(SyncQuorumId),
    /// Too few members of the sync quorum have flushed the LSN.
    #[error("synchronous quorum {rule} requires {needed} acknowledgements, but has {have}")]
    NotConfirmed {
        /// The quorum's id.
        rule: SyncQuorumId,
        /// The number of acknowledgements required.
        needed: u32,
        /// The number of quorum members, with matching incarnation, that have acknowledged.
        have: u32,
    },
    /// A seal that the grant depends on is invalid.
    #[error("invalid seal of {member}: {why}")]
    BadSeal {
        /// The sealed member.
        member: MemberName,
        /// Why the seal is invalid.
        why: String,
    },
    /// An acknowledged write may be missing, because the sealed members do not block every live
    /// sync quorum.
    #[error("failover could lose an acknowledged write: waiting for a seal from {}", list(.missing))]
    NotBlocked {
        /// The members whose seals would allow the failover.
        missing: Vec<MemberName>,
    },
    /// The candidate has less WAL than another sealed member.
    #[error("cannot promote {member}: sealed member {best} has more WAL")]
    BehindBest {
        /// The candidate.
        member: MemberName,
        /// The more advanced member.
        best: MemberName,
    },
    /// One or more settings are invalid.
    #[error("{}", .0.join("; "))]
    BadSettings(Vec<String>),
    /// The settings were changed concurrently.
    #[error(
        "the settings were changed concurrently: they are at revision {revision}, not \
         {expected} (review them and retry)"
    )]
    SettingsMoved {
        /// The revision that the change is based on.
        expected: u64,
        /// The current revision.
        revision: u64,
    },
    /// The timeline is already allocated.
    #[error("timeline {0} is already allocated")]
    TimelineUsed(TimelineId),
    /// The schedule slot is occupied.
    #[error("a {what} is already scheduled for {due}; cancel it first (`clusterctl flush`)")]
    Scheduled {
        /// The scheduled action.
        what: String,
        /// When it is due.
        due: String,
    },
    /// There is no schedule to cancel.
    #[error("{0}")]
    NotScheduled(String),
    /// An operator request cannot be accepted.
    #[error("{0}")]
    Refused(String),
}

fn list(members: &[MemberName]) -> String {
    let names: Vec<&str> = members.iter().map(MemberName::as_str).collect();
    names.join(", ")
}
