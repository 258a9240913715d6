//! The commands that change the replicated cluster state.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::state::Identity;
use crate::base::lease::Preset;
use crate::base::{
    Addresses, Cause, Epoch, Incarnation, Lsn, MemberKind, MemberName, NodeId, RequestId,
    SyncQuorum, SyncQuorumId, Tags, TimelineId,
};
use crate::features::backups::state::catalog::CataloguedBackup;
use crate::features::backups::state::run::{BackupOutcome, RunKind};
use crate::features::drills::commands::DrillCommand;
use crate::features::failover::commands::Grant;
use crate::features::failover::state::{FastForward, MissingMembers};
use crate::features::history::commands::PresenceCommand;
use crate::features::planned_work::commands::{MaintenanceSpec, ScheduleSpec, ShutdownCommand};
use crate::features::planned_work::state::request::{RequestKind, RequestOutcome, Step};
use crate::features::planned_work::state::schedule::ScheduleSlot;
use crate::features::replication::state::sync_bypass::SyncBypass;
use crate::features::restore::state::origin::BackupOrigin;
use crate::features::restore::state::{RestoreSpec, RestoredCopy};
use crate::features::security::commands::SecurityCommand;
use crate::features::settings::change::SettingsChange;
use crate::features::settings::values::{Durability, Settings};
use crate::features::sites::commands::SiteCommand;
use crate::features::snapshots::commands::SnapshotSpec;
use crate::features::snapshots::state::{MemberPart, Origin, SnapshotFile, SnapshotId};
use crate::features::upgrade::commands::UpgradeCommand;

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
        /// Whether the members enable and require built-in TLS without a command.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        requires_tls: bool,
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
        /// Why it is revoked.
        reason: Cause,
    },
    /// Records that the holder's PostgreSQL processes are gone and its grant is consumed.
    Release {
        /// The released epoch.
        epoch: Epoch,
        /// The holder.
        member: MemberName,
        /// Why it is released.
        why: Cause,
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
    /// Changes the synchronous replication settings. The leader then adjusts the sync quorum step by step.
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
    /// Ends the cluster, so that its primary can continue without it.
    Dissolve {
        /// The primary.
        member: MemberName,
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
        #[serde(rename = "wish")]
        spec: SnapshotSpec,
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
        #[serde(rename = "taker")]
        backup_member: MemberName,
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
    #[serde(rename = "TellBackups")]
    ReportBackups {
        /// The backups to add or update.
        stored: Vec<CataloguedBackup>,
        /// The ids of the backups to remove.
        gone: Vec<String>,
    },
    /// Records in the history that commits bypassed synchronous replication.
    #[serde(rename = "TellBypass")]
    ReportBypass(Box<SyncBypass>),
    /// Records in the history that a failover is waiting for members, with a description of the
    /// data at risk without them.
    #[serde(rename = "TellMissing")]
    ReportMissing(Box<MissingMembers>, String),
    /// Chooses the standby leader of a standby cluster. It streams from the remote primary, and the
    /// other members stream from it.
    #[serde(rename = "LeadStandbys")]
    SetStandbyLeader {
        /// The new standby leader.
        member: MemberName,
        /// A description of the reason.
        why: String,
    },
    /// Resets the timeline ledger to the timeline of the remote cluster or of the initial data directory.
    #[serde(rename = "BeginOn")]
    SetFirstTimeline {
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
    /// Records that the initial data directory was restored from a backup.
    RestoredBackup {
        /// The member that supplies the data directory.
        member: MemberName,
        /// The origin of the data.
        origin: Box<BackupOrigin>,
        /// The settings to start with.
        settings: Box<Settings>,
    },
    /// Starts an in-place point-in-time recovery of the cluster. One member begins to restore a copy.
    BeginRestore {
        /// The id chosen by the client.
        id: RequestId,
        /// The restore's parameters.
        #[serde(rename = "wish")]
        spec: Box<RestoreSpec>,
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
    #[serde(rename = "TurnGeneration")]
    BeginGeneration {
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
    /// Records the loss, the return or the reboot of a member.
    RecordPresence(Box<PresenceCommand>),
    /// Adds the measured outage to the history entry of an activation.
    RecordOutage {
        /// The activated epoch.
        epoch: Epoch,
        /// The milliseconds since the previous primary was last known to accept writes.
        outage_ms: u64,
    },
    /// Records that the promotion of an epoch has reset unlogged tables or sequences.
    RecordUnloggedReset {
        /// The epoch.
        epoch: Epoch,
        /// Its holder.
        member: MemberName,
    },
    /// Pairs this site with another one, or changes its role.
    Site(Box<SiteCommand>),
    /// Begins or ends a drill.
    Drill(Box<DrillCommand>),
    /// Changes credentials, certificate authorities, the audit log or delivery positions.
    Security(Box<SecurityCommand>),
    /// Advances the major upgrade with this id.
    Upgrade(RequestId, Box<UpgradeCommand>),
    /// Stops or starts the whole cluster.
    Shutdown(ShutdownCommand),
}

impl From<SecurityCommand> for super::command::Command {
    fn from(command: SecurityCommand) -> Self {
        super::command::Command::Security(Box::new(command))
    }
}

impl UpgradeCommand {
    /// This command for the upgrade `id`.
    pub fn of(self, id: &RequestId) -> Command {
        Command::Upgrade(id.clone(), Box::new(self))
    }
}
