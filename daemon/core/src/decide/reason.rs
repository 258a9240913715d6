//! The reason for each decision: a stable code for machines and a sentence for operators.
//!
//! `docs/reference/reasons.md` is generated from [`ALL`].

use std::fmt;
use std::time::Duration;

use crate::model::{Epoch, Lsn, MemberName, NodeId, TimelineId};

/// Why an action is taken or delayed.
#[derive(Clone, Debug, PartialEq, Eq, strum::IntoStaticStr)]
#[cfg_attr(test, derive(strum::VariantNames))]
#[strum(serialize_all = "kebab-case")]
pub enum Reason {
    // Decisions of the Raft leader.
    /// The cluster is healthy.
    AllWell,
    /// These members are unhealthy, each with its problem.
    Degraded(Vec<(MemberName, String)>),
    /// The chosen member was not promoted in time, and another member is ready.
    PromotionStalled(MemberName),
    /// This member reported a new address, tag or incarnation.
    MemberChanged(MemberName),
    /// Parameters that prevented a member from starting are reverted.
    ParametersTakenBack(String),
    /// The lease duration from before a settings change has expired everywhere.
    LeaseSettled,
    /// No member can bootstrap the cluster yet.
    NobodyToInitialize,
    /// These members all have an existing data directory; bootstrap accepts only one.
    SeveralBringData(Vec<MemberName>),
    /// This member bootstraps the cluster.
    Initializing(MemberName),
    /// This member has completed the bootstrap.
    FirstDataExists(MemberName),
    /// In a standby cluster, this member streams from the remote primary.
    StandbyLeader(MemberName),
    /// A fact about this site or the paired one is recorded.
    SiteUpdated(String),
    /// The progress of a planned demotion.
    SiteDemotion(String),
    /// A planned demotion is aborted, with the cause.
    SiteDemotionAborted(String),
    /// The progress of a site switchover to this site.
    SitePromotion(String),
    /// This site does not take over, with the cause.
    SiteOfferRefused(String),
    /// The other site has a higher term.
    SiteSuperseded(String),
    /// The promotion waits for this reachable site to stop its primary.
    SiteFencing(String),
    /// This site cannot be asked whether it was promoted.
    SiteUnconfirmed(String),
    /// No sealed member has the WAL up to this position.
    SiteLacksWal(String),
    /// The progress of a handoff.
    Handoff(String),
    /// The other site may have accepted an offer that is withdrawn.
    SiteOfferInDoubt,
    /// The ledger starts at this timeline.
    BeginsOn(TimelineId),
    /// The member taking a snapshot is unreachable.
    SnapshotVoid(MemberName),
    /// This member runs a scheduled backup, verification or pruning job.
    BackupDue(MemberName),
    /// A scheduled backup job has no eligible member, with the cause.
    BackupWaits(String),
    /// The member running a scheduled backup job is unreachable.
    BackupVoid(MemberName),
    /// This scheduled drill starts.
    DrillDue(String),
    /// A scheduled drill cannot start yet, with the cause.
    DrillWaits(String),
    /// The window of a scheduled drill has closed, with what prevented the drill.
    DrillSkipped(String),
    /// The running drill cannot finish, with the cause.
    DrillAborted(String),
    /// A member's data is corrupt: the member, and the finding or the next step.
    DataCorrupt(String),
    /// A switchover or reinit repairs this member.
    RepairCorruption(MemberName),
    /// This member was corrupt and has passed a scrub.
    CorruptionCleared(MemberName),
    /// A clone is needed, and this member, the only source, is corrupt.
    CorruptSource(MemberName),
    /// This member, or the source of its clone or rewind, lacks a volume.
    VolumeMissing(String),
    /// Commits on this primary bypassed synchronous replication.
    CommitsBypassed(MemberName),
    /// Failover has been blocked by these members for a full lease duration.
    TellsMissing(Vec<MemberName>),
    /// A restore to this recovery target, or its undo, starts a new generation.
    RestoreTurns(String),
    /// A restore or its undo waits for these members to swap their data directories.
    RestoreWaits(Vec<MemberName>),
    /// The member preparing the restored data directory is unreachable.
    RestoreVoid(MemberName),
    /// The primary has not renewed its lease for this long.
    PrimarySilent(Duration),
    /// After this many recent failovers, the next one waits for the lease to expire.
    Flapping(usize),
    /// Automatic failover is paused.
    Paused,
    /// These members have not sealed yet.
    Sealing(Vec<MemberName>),
    /// The old primary's lease may be valid for this much longer.
    LeaseRunning(Duration),
    /// No member can be promoted; each is listed with the cause.
    NoCandidate(Vec<(MemberName, String)>),
    /// This member is granted the next epoch.
    Chosen(MemberName),
    /// The former primary is granted the next epoch.
    RestartInPlace(MemberName),
    /// The first primary of a new cluster.
    FirstPrimary(MemberName),
    /// The granted member has not been promoted yet.
    WaitingForPromotion(MemberName),
    /// The new primary's sync quorum is satisfied, so the epoch is activated.
    RuleSatisfied,
    /// These standbys join the sync quorum.
    #[strum(serialize = "standby-joins-rule")]
    StandbyJoins(Vec<MemberName>),
    /// These standbys leave the sync quorum, each with the cause.
    #[strum(serialize = "standby-leaves-rule")]
    StandbyLeaves(Vec<(MemberName, String)>),
    /// The first standbys join the sync quorum and the second leave it.
    StandbySwapped(Vec<MemberName>, Vec<(MemberName, String)>),
    /// The number of acknowledgements per commit changes: old, new.
    ConfirmationsChange(u32, u32),
    /// Replication becomes asynchronous; lists the standbys removed, each with the cause.
    Degrade(Vec<(MemberName, String)>),
    /// Synchronous replication resumes with these standbys.
    Restore(Vec<MemberName>),
    /// A proposed sync quorum is in effect and its standbys have caught up.
    RuleProven(String),
    /// A proposed sync quorum that was never applied is withdrawn.
    RuleWithdrawn(String),
    /// The first sync quorum of the epoch has not acknowledged the promotion LSN yet.
    WaitingForConfirmation(String),
    /// Commits are blocked: standbys that acknowledge, and the number required.
    WritesWait(usize, u32),
    /// For this long, the primary has had no replication to standbys that the leader can reach.
    ReplicationLost(Duration),
    /// Acknowledged commits may exist only on these members.
    MissingMembers(Vec<MemberName>),
    /// The candidate (first) fetches missing WAL from the most advanced member (second).
    FastForward(MemberName, MemberName),
    /// A switchover advances to this step.
    Switchover(String),
    /// An operator requested a forced failover to this member.
    FailoverRequested(MemberName),
    /// An operator requested a restart of the primary.
    RestartRequested(MemberName),
    /// A request completed.
    RequestDone(String),
    /// A request failed.
    RequestFailed(String),
    /// A scheduled operation starts.
    ScheduleDue(String),
    /// A scheduled operation is skipped.
    ScheduleDropped(String),
    /// This member's maintenance window has expired.
    MaintenanceOver(MemberName),
    /// A request waits for its member.
    WaitingForMember(MemberName, String),
    /// A member with an empty Raft store rejoins under a new node id.
    Replacing(MemberName),
    /// A new member joins the Raft group.
    Joining(MemberName),
    /// A Raft node that belongs to no member is removed.
    Retiring(NodeId),
    /// The Raft leader runs on the primary's host; leadership moves to this member.
    LeaderOnPrimary(MemberName),
    // Decisions of a member.
    /// This member is a witness.
    Witness,
    /// The Raft group has not formed yet.
    NotFormed,
    /// The local cluster state may be stale: no leader has been reached since the daemon started.
    NotCurrent,
    /// This long-running operation is in progress.
    Busy(String),
    /// There is no primary to follow yet.
    NoPrimaryYet,
    /// PostgreSQL was started on this data directory outside `clusterd`.
    ForeignProcess,
    /// A rewind, clone or initdb was interrupted, so the data directory must not be started.
    InterruptedWork(String),
    /// The server left recovery without a grant, so its data is quarantined.
    Strayed(String),
    /// The data directory was rolled back: its current end of WAL, and the LSN it had reached.
    RolledBack(Lsn, Lsn),
    /// PostgreSQL stays stopped while the cluster is paused.
    StoppedInPause,
    /// The last attempt failed and is retried after a delay.
    BackingOff(Duration),
    /// This standby has WAL that the primary sent and later lost.
    RewindNeedsConsent(MemberName, Lsn),
    /// This standby leaves the live sync quorums before its data is replaced.
    LeavingQuorum,
    /// This member runs initdb to bootstrap the cluster.
    MakeFirstData,
    /// The existing data directory bootstraps the cluster.
    AdoptData,
    /// PostgreSQL is out of recovery without a grant.
    PrimaryWithoutGrant,
    /// The epoch was revoked.
    Revoked(Epoch),
    /// The lease expired.
    LeaseLost(Epoch),
    /// The grant cannot be used and is released, with the cause.
    GiveBack(Epoch, String),
    /// The grant is marked used and all PostgreSQL processes have exited.
    Released(Epoch),
    /// The member persists `min_epoch`.
    Promise(Epoch),
    /// The WAL receiver must exit before the end of WAL is final.
    StopReceiving(Epoch),
    /// Recovery is replaying local WAL.
    ReadingWal,
    /// The end of WAL is read from the files in `pg_wal`.
    ReadEndOfWal(Epoch),
    /// A replay pause or an apply delay is lifted.
    ReplayEverything(Epoch),
    /// Sealed at this LSN; waiting for the leader to choose a primary.
    Sealed(Epoch, Lsn),
    /// There is no usable data directory to seal.
    NothingToSeal(String),
    /// PostgreSQL is started in recovery, without an upstream.
    StartSealed,
    /// The member holds the grant, but its first lease renewal is not confirmed yet.
    WaitingForLease(Epoch),
    /// PostgreSQL is promoted.
    Promote(Epoch, TimelineId),
    /// The new primary sets up roles and replication slots.
    Preparing(Epoch),
    /// The new primary reports the LSN at which its timeline began.
    TellPromoted(Epoch, Lsn),
    /// `standby.signal` is recreated under the running primary.
    RestoreSignal,
    /// The epoch is activated, so client connections are allowed.
    OpenGate(Epoch),
    /// Waiting for the epoch to be activated.
    WaitingForActivation(Epoch),
    /// This member is the primary and accepts connections.
    Serving(Epoch),
    /// The cluster is demoted to a standby cluster of this remote primary.
    StepsDown(String),
    /// The primary shuts down cleanly in order to lower these parameters.
    StopToLower(String),
    /// The lowered parameter values are recorded in WAL.
    LowerParameters(Epoch),
    /// Writes are blocked while the switchover target catches up.
    Drain(MemberName),
    /// The switchover was cancelled, so client connections are allowed again.
    Undrain,
    /// The standby is configured to stream from this member.
    Follow(MemberName, Epoch),
    /// The standby follows this member.
    Following(MemberName, Epoch),
    /// The local cluster state is older than the persisted `min_epoch`.
    StaleTruth(Epoch),
    /// Local WAL diverged from the primary's history at this LSN.
    Diverged(Lsn),
    /// The upstream of a standby cluster is not followed, with the cause.
    SourceRefused(String),
    /// Diverged data is copied before it is overwritten.
    KeepDiverged(String),
    /// Diverged data is not overwritten yet, with the cause.
    DivergedWaits(String),
    /// A member of a standby cluster stops because it has diverged from its upstream.
    DivergedFromSource(String),
    /// `pg_rewind` runs against this member, back to this LSN.
    Rewind(MemberName, Lsn),
    /// The data directory is cloned from this member, with the cause.
    Clone(MemberName, String),
    /// The old data directory is removed before the clone: the source, and the space available.
    CloneInPlace(MemberName, String),
    /// A clone does not fit: the space needed, and why the old data directory is kept.
    NoRoom(String),
    /// PostgreSQL is starting.
    Starting,
    /// PostgreSQL is stopping.
    Stopping,
    /// PostgreSQL has not responded for this long.
    Unresponsive(Duration),
    /// The primary's storage does not accept writes.
    CannotWrite(String),
    /// The state of PostgreSQL could not be determined.
    CannotTell(String),
    /// Replay is paused because a parameter is lower than on the primary.
    TooLittle,
    /// This cascading upstream sends no WAL.
    LeavesSource(MemberName),
    /// A standby needs WAL that only the archive still has.
    AsksArchive(String),
    /// The standby restores WAL from the archive only, because it is tagged `nostream`.
    LivesOnArchive,
    /// The member carries out an operator's request.
    OnRequest(String),
    /// The data directory is unusable and is not replaced automatically.
    Unusable(String),
    /// The pre-restore data directory is moved aside.
    SetAside,
    /// The restored copy becomes this member's data directory.
    TakeRestored,
    /// The restore was undone, so the pre-restore data directory is moved back.
    TakeBack,
    /// The pre-restore data directory is no longer needed.
    DropAside,
}

/// The code and description of every reason; the source of `docs/reference/reasons.md`.
pub const ALL: &[(&str, &str)] = &[
    ("all-well", "The cluster is healthy."),
    ("degraded", "Not all members are healthy."),
    (
        "promotion-stalled",
        "The chosen member was not promoted in time, and another member is ready.",
    ),
    (
        "member-changed",
        "Recording a member's new address, tags or data directory.",
    ),
    (
        "parameters-taken-back",
        "Reverting parameter changes that prevented PostgreSQL from starting on a member.",
    ),
    (
        "lease-settled",
        "The new lease duration is in effect on all members.",
    ),
    (
        "nobody-to-initialize",
        "Bootstrap is waiting for a member with an existing database, or for all database \
         members to be reachable so that one can run initdb.",
    ),
    (
        "several-bring-data",
        "Bootstrap is blocked because several members have an existing data directory. Keep \
         one and move the others away.",
    ),
    ("initializing", "A member is bootstrapping the cluster."),
    (
        "first-data-exists",
        "Bootstrap is complete; recording the database system identifier.",
    ),
    (
        "standby-leader",
        "Standby cluster: the standby leader streams from the remote primary, and the other \
         members stream from the standby leader.",
    ),
    ("site-updated", "Recording the state of the sites."),
    ("site-demotion", "This site is being demoted."),
    (
        "site-demotion-aborted",
        "Aborting the demotion of this site.",
    ),
    (
        "site-promotion",
        "The other site has offered this site the active role.",
    ),
    (
        "site-offer-refused",
        "Refusing a site switchover; the other site becomes active again.",
    ),
    (
        "site-superseded",
        "The other site was promoted, so this site is passive.",
    ),
    (
        "site-fencing",
        "Waiting for the other site to stop its primary. If it cannot, stop its hosts or run \
         `clusterctl site unpair`.",
    ),
    (
        "site-unconfirmed",
        "This site stays read-only until the other site confirms that it was not promoted \
         meanwhile. If you have verified that yourself, run `clusterctl site confirm-active`.",
    ),
    (
        "site-lacks-wal",
        "No reachable member has all WAL that the promotion of this site requires. Start the \
         missing members, promote the other site again, or accept the loss with `clusterctl \
         failover`.",
    ),
    ("handoff", "A handoff to this site is in progress."),
    (
        "site-offer-in-doubt",
        "The other site is unreachable and may have taken over, so this site stays passive. \
         Restore the link, or verify that the other site has no primary and run `clusterctl \
         promote-cluster`.",
    ),
    (
        "begins-on",
        "Recording the cluster's initial timeline, taken from the remote primary or the \
         bootstrap data directory.",
    ),
    (
        "snapshot-void",
        "The snapshot failed because the member taking it has been unreachable for 30 seconds.",
    ),
    (
        "backup-due",
        "Starting a job that is due under backup_schedule, verify_schedule or prune_schedule.",
    ),
    (
        "backup-waits",
        "A scheduled backup, verification or pruning job is due and will start as soon as a \
         member can run it.",
    ),
    (
        "backup-void",
        "A scheduled backup, verification or pruning job failed because its member has been \
         unreachable for 30 seconds; it may be retried.",
    ),
    ("drill-due", "A scheduled drill is due and starts."),
    (
        "drill-waits",
        "A scheduled drill is due and will start if its preconditions are met before its window \
         closes.",
    ),
    (
        "drill-skipped",
        "A scheduled drill could not start in its window and is recorded as skipped.",
    ),
    (
        "drill-aborted",
        "The running drill cannot finish and is recorded as failed.",
    ),
    (
        "data-corrupt",
        "Corruption is suspected or confirmed in a member's data directory.",
    ),
    (
        "repair-corruption",
        "Rebuilding a corrupt member from a verified primary, after a switchover if necessary.",
    ),
    (
        "corruption-cleared",
        "A member that was corrupt has passed a complete scrub.",
    ),
    (
        "corrupt-source",
        "This member needs a clone, but the primary is corrupt and no intact standby is available.",
    ),
    (
        "volume-missing",
        "The data is incomplete, so it is not started, copied or replaced.",
    ),
    (
        "commits-bypassed",
        "Recording a change in commits that bypass synchronous replication on the primary; \
         `clusterctl history` has the details, updated at most once a minute.",
    ),
    (
        "tells-missing",
        "Failover has been blocked for a full lease duration by members that may hold \
         acknowledged commits; `clusterctl history` shows since when and what is at risk.",
    ),
    (
        "restore-turns",
        "Stopping the primary to switch the cluster to the restored data, or back to the \
         pre-restore data.",
    ),
    (
        "restore-waits",
        "Promotion is waiting for members to switch to the restored data directory or, after \
         `clusterctl restore undo`, back to the pre-restore one.",
    ),
    (
        "restore-void",
        "The restore was aborted because the member preparing it has been unreachable for 10 \
         minutes; no data was changed.",
    ),
    (
        "primary-silent",
        "Starting failover: the primary has not renewed its lease, so its epoch is revoked.",
    ),
    (
        "flapping",
        "Failover is delayed until the primary's lease expires, because there were several \
         failovers in the last 10 minutes.",
    ),
    (
        "paused",
        "The cluster is paused: there is no automatic failover until `clusterctl resume`. The lease is still enforced.",
    ),
    (
        "sealing",
        "Waiting for members to stop replication and report their end of WAL (seal) before \
         choosing a primary.",
    ),
    (
        "lease-running",
        "Waiting for the old primary's lease to expire before promoting another member.",
    ),
    (
        "no-candidate",
        "Failover is not possible: no member can be promoted. `clusterctl failover` can promote \
         a member with complete data, and records the possible data loss.",
    ),
    ("chosen", "Promoting the best candidate to primary."),
    (
        "restart-in-place",
        "Promoting the former primary again, because it is the best candidate.",
    ),
    (
        "first-primary",
        "Promoting the first primary of a new cluster.",
    ),
    (
        "waiting-for-promotion",
        "Waiting for the new primary to leave recovery.",
    ),
    (
        "rule-satisfied",
        "The new primary's synchronous replication requirement is met; allowing client \
         connections.",
    ),
    (
        "standby-joins-rule",
        "Adding synchronous standbys that are verified to be streaming.",
    ),
    (
        "standby-leaves-rule",
        "Removing synchronous standbys that do not acknowledge commits or are no longer \
         eligible.",
    ),
    ("standby-swapped", "Replacing synchronous standbys."),
    (
        "confirmations-change",
        "Changing the number of standbys that must acknowledge each commit.",
    ),
    (
        "degrade",
        "Switching to asynchronous replication, because no standby is available or the mode \
         is `async`. In `sync` mode, automatic failover is not possible until a synchronous \
         standby is back.",
    ),
    (
        "restore",
        "Resuming synchronous replication: a standby is verified to be streaming.",
    ),
    (
        "rule-proven",
        "The new synchronous standby configuration is in effect, and its standbys have all \
         earlier acknowledged commits.",
    ),
    (
        "rule-withdrawn",
        "Withdrawing a synchronous standby configuration that was proposed but never applied.",
    ),
    (
        "waiting-for-confirmation",
        "The new primary accepts connections once enough synchronous standbys have flushed \
         WAL up to its promotion.",
    ),
    (
        "writes-wait",
        "Commits are blocked: too few synchronous standbys are acknowledging them.",
    ),
    (
        "replication-lost",
        "Starting failover: the primary has lost replication to standbys that the Raft \
         leader can still reach.",
    ),
    (
        "missing-members",
        "Failover is blocked until enough of the members that may hold acknowledged commits \
         are back. `clusterctl failover` forces it and records the possible data loss.",
    ),
    (
        "fast-forward",
        "The failover candidate is fetching missing WAL from the most advanced member.",
    ),
    ("switchover", "A switchover is in progress."),
    (
        "failover-requested",
        "An operator requested a forced failover.",
    ),
    (
        "restart-requested",
        "An operator requested a restart of the primary, which starts a new epoch on the \
         same member.",
    ),
    ("request-done", "The requested operation completed."),
    ("request-failed", "The requested operation failed."),
    (
        "schedule-due",
        "Starting a scheduled operation, with the same checks as a manual request.",
    ),
    (
        "schedule-dropped",
        "Skipping a scheduled operation, because it is overdue or its conditions are not met.",
    ),
    (
        "maintenance-over",
        "A member's maintenance window has expired; it can again be synchronous, be promoted \
         and serve reads.",
    ),
    (
        "waiting-for-member",
        "The requested operation is waiting for a member.",
    ),
    (
        "replacing",
        "Replacing a member that lost its Raft store: it catches up under a new node ID and \
         then takes over the old vote.",
    ),
    (
        "joining",
        "Adding a new member: it becomes a voter once it has caught up with the Raft log.",
    ),
    (
        "retiring",
        "Removing a Raft node that no longer belongs to any member.",
    ),
    (
        "leader-on-primary",
        "Moving Raft leadership off the primary's host, so that a failover does not have to \
         wait for an election.",
    ),
    (
        "witness",
        "This member is a witness: it votes but runs no PostgreSQL.",
    ),
    ("not-formed", "The Raft group has not formed yet."),
    (
        "not-current",
        "Waiting for contact with the Raft leader; the local cluster state may be stale \
         since clusterd started.",
    ),
    ("busy", "A long-running operation is in progress."),
    ("no-primary-yet", "There is no primary to follow yet."),
    (
        "foreign-process",
        "Killing PostgreSQL processes that were started on this data directory outside \
         clusterd.",
    ),
    (
        "interrupted-work",
        "A rewind, clone or initdb was interrupted; the data directory must be rebuilt \
         before PostgreSQL can start.",
    ),
    (
        "strayed",
        "PostgreSQL was promoted or run read-write outside clusterd; its data directory is \
         quarantined and will be replaced by a clone.",
    ),
    (
        "rolled-back",
        "The data directory was rolled back to an older state. It is treated as a new copy \
         that has acknowledged no commits.",
    ),
    (
        "stopped-in-pause",
        "PostgreSQL stays stopped while the cluster is paused. `clusterctl restart` or `clusterctl resume` starts it.",
    ),
    (
        "backing-off",
        "The last attempt failed and is retried after a delay.",
    ),
    (
        "rewind-needs-consent",
        "This standby has WAL that the primary sent and later lost. It may contain acknowledged commits, so it is not rewound automatically.",
    ),
    (
        "leaving-quorum",
        "The data of this standby is replaced once it is no longer a synchronous standby.",
    ),
    (
        "make-first-data",
        "Running initdb to bootstrap the cluster.",
    ),
    (
        "adopt-data",
        "Bootstrapping the cluster from the existing data directory.",
    ),
    (
        "primary-without-grant",
        "Stopping PostgreSQL: it is running as a primary, but the cluster has not granted it \
         that role.",
    ),
    (
        "revoked",
        "Stopping PostgreSQL immediately: its epoch as primary was revoked.",
    ),
    (
        "lease-lost",
        "Stopping PostgreSQL: the primary lease has expired.",
    ),
    (
        "give-back",
        "Releasing the primary role, which this member can no longer hold.",
    ),
    (
        "released",
        "The primary role is released and all PostgreSQL processes have exited; the next \
         promotion need not wait for the lease to expire.",
    ),
    (
        "promise",
        "Recording on disk that this member no longer acknowledges WAL from earlier epochs.",
    ),
    (
        "stop-receiving",
        "Stopping the WAL receiver to determine the final end of WAL.",
    ),
    (
        "reading-wal",
        "Waiting for recovery to replay the local WAL.",
    ),
    (
        "read-end-of-wal",
        "Reading the end of WAL from pg_wal, because PostgreSQL is stopped or replay is \
         slow or blocked.",
    ),
    (
        "replay-everything",
        "Lifting the replay pause or apply delay, because this standby's remaining WAL is \
         needed now.",
    ),
    (
        "sealed",
        "Replication is stopped and the end of WAL is reported (sealed); waiting for a new primary.",
    ),
    (
        "nothing-to-seal",
        "This member cannot take part in choosing a primary: it has no usable data directory.",
    ),
    (
        "start-sealed",
        "Starting PostgreSQL in recovery, without a replication source.",
    ),
    (
        "waiting-for-lease",
        "Chosen as primary; waiting for the Raft leader to confirm the lease before promoting.",
    ),
    ("promote", "Promoting PostgreSQL."),
    (
        "preparing",
        "Setting up roles and replication slots after promotion.",
    ),
    ("tell-promoted", "Recording the start of the new timeline."),
    (
        "restore-signal",
        "Recreating `standby.signal` under the running primary, so that any later start is \
         read-only.",
    ),
    (
        "open-gate",
        "Allowing client connections to the new primary.",
    ),
    (
        "waiting-for-activation",
        "Waiting for the new primary to be activated, which allows client connections.",
    ),
    ("serving", "This member is the primary."),
    (
        "steps-down",
        "Shutting down the primary cleanly to become a standby cluster, so that the remote \
         cluster receives all WAL.",
    ),
    (
        "stop-to-lower",
        "Shutting down the primary cleanly for a restart in place, which is required to \
         lower these parameters.",
    ),
    (
        "lower-parameters",
        "Recording the lowered parameters in WAL, in single-user mode, before promotion.",
    ),
    (
        "drain",
        "Switchover: blocking writes until the target has received all WAL.",
    ),
    (
        "undrain",
        "The switchover was cancelled; allowing client connections again.",
    ),
    (
        "follow",
        "Configuring the standby to stream from its upstream server.",
    ),
    (
        "following",
        "This standby is following its upstream server.",
    ),
    (
        "stale-truth",
        "Waiting for the local cluster state to catch up with a newer epoch that this member \
         has already seen.",
    ),
    (
        "diverged",
        "Stopping PostgreSQL for a rewind: its WAL has diverged from the primary's history.",
    ),
    (
        "source-refused",
        "Not following the upstream server, because that would lose this site's data.",
    ),
    (
        "keep-diverged",
        "Copying the data directory, which has diverged from the other site. The copy is kept \
         until `clusterctl site discard`.",
    ),
    (
        "diverged-waits",
        "The data directory has diverged from the other site and is not overwritten yet.",
    ),
    (
        "diverged-from-source",
        "Stopping PostgreSQL for a rewind or clone: its WAL has diverged from the other site.",
    ),
    ("rewind", "Running pg_rewind to remove the diverged WAL."),
    (
        "clone",
        "Cloning a new data directory; an existing one is kept until the clone is complete.",
    ),
    (
        "clone-in-place",
        "Removing the old data directory before cloning: there is not enough disk space for \
         both, and postgres.clone_in_place is on.",
    ),
    (
        "no-room",
        "Cannot rejoin: there is not enough disk space for a clone next to the old data \
         directory.",
    ),
    ("starting", "PostgreSQL is starting."),
    ("stopping", "PostgreSQL is stopping."),
    ("unresponsive", "PostgreSQL is not responding."),
    (
        "cannot-write",
        "Stopping the primary: its storage does not accept writes.",
    ),
    (
        "cannot-tell",
        "Could not determine the state of PostgreSQL; taking no action.",
    ),
    ("on-request", "Carrying out an operator's request."),
    (
        "too-little",
        "Restarting the standby: replay is paused because a parameter such as \
         max_connections is lower than on the primary.",
    ),
    (
        "leaves-source",
        "Streaming from the primary instead, because the `replicatefrom` upstream is sending \
         no WAL.",
    ),
    (
        "asks-archive",
        "Restoring WAL from the archive, because it is not available by streaming.",
    ),
    (
        "lives-on-archive",
        "This standby is tagged `nostream` and restores WAL from the archive only.",
    ),
    (
        "unusable",
        "The data directory is unusable and is not replaced automatically.",
    ),
    (
        "set-aside",
        "Moving the pre-restore data directory aside; it is kept until `clusterctl restore \
         confirm`.",
    ),
    (
        "take-restored",
        "Installing the restored copy as this member's data directory.",
    ),
    (
        "take-back",
        "The restore was undone; moving the pre-restore data directory back.",
    ),
    (
        "drop-aside",
        "Removing the pre-restore data directory, which is no longer needed.",
    ),
];

impl Reason {
    /// The stable code, as listed in [`ALL`].
    pub fn code(&self) -> &'static str {
        self.into()
    }

    /// The description of the code, without the details of this occurrence.
    pub fn meaning(&self) -> &'static str {
        let code = self.code();
        ALL.iter()
            .find(|(known, _)| *known == code)
            .map_or("", |(_, meaning)| meaning)
    }

    /// The details of this occurrence; empty if there are none.
    fn details(&self) -> String {
        match self {
            Reason::MemberChanged(member)
            | Reason::Initializing(member)
            | Reason::FirstDataExists(member)
            | Reason::StandbyLeader(member)
            | Reason::SnapshotVoid(member)
            | Reason::BackupDue(member)
            | Reason::BackupVoid(member)
            | Reason::RepairCorruption(member)
            | Reason::CorruptionCleared(member)
            | Reason::CorruptSource(member)
            | Reason::CommitsBypassed(member)
            | Reason::RestoreVoid(member)
            | Reason::Chosen(member)
            | Reason::RestartInPlace(member)
            | Reason::FirstPrimary(member)
            | Reason::WaitingForPromotion(member)
            | Reason::FailoverRequested(member)
            | Reason::RestartRequested(member)
            | Reason::MaintenanceOver(member)
            | Reason::Replacing(member)
            | Reason::Joining(member)
            | Reason::LeaderOnPrimary(member)
            | Reason::LeavesSource(member)
            | Reason::Drain(member) => member.to_string(),
            Reason::SeveralBringData(members)
            | Reason::Sealing(members)
            | Reason::StandbyJoins(members)
            | Reason::Restore(members)
            | Reason::TellsMissing(members)
            | Reason::RestoreWaits(members)
            | Reason::MissingMembers(members) => join_names(members),
            Reason::StandbyLeaves(leaving) | Reason::Degrade(leaving) => join_with_causes(leaving),
            Reason::StandbySwapped(joining, leaving) => {
                format!(
                    "adding {}; removing {}",
                    join_names(joining),
                    join_with_causes(leaving)
                )
            }
            Reason::ConfirmationsChange(from, to) => format!("from {from} to {to}"),
            Reason::BeginsOn(timeline) => format!("timeline {timeline}"),
            Reason::Retiring(node) => format!("node {node}"),
            Reason::WritesWait(have, need) => format!("{have} of {need} required"),
            Reason::ReplicationLost(age) => format!("for {} ms", age.as_millis()),
            Reason::FastForward(member, from) => format!("{member} from {from}"),
            Reason::PrimarySilent(age) => format!("for {} ms", age.as_millis()),
            Reason::Flapping(count) => format!("{count} failovers"),
            Reason::RolledBack(end, reached) => {
                format!("WAL ends at {end} but had reached {reached}")
            }
            Reason::PromotionStalled(member) => member.to_string(),
            Reason::RewindNeedsConsent(member, fork) => format!("{member} lost WAL after {fork}"),
            Reason::LeaseRunning(left) | Reason::BackingOff(left) => {
                format!("{} ms left", left.as_millis())
            }
            Reason::Unresponsive(age) => format!("for {} ms", age.as_millis()),
            Reason::NoCandidate(refused) | Reason::Degraded(refused) => join_with_causes(refused),
            Reason::WaitingForMember(member, what)
            | Reason::Clone(member, what)
            | Reason::CloneInPlace(member, what) => {
                format!("{member}: {what}")
            }
            Reason::Switchover(text)
            | Reason::RuleProven(text)
            | Reason::RuleWithdrawn(text)
            | Reason::WaitingForConfirmation(text)
            | Reason::RequestDone(text)
            | Reason::RequestFailed(text)
            | Reason::ScheduleDue(text)
            | Reason::ScheduleDropped(text)
            | Reason::Busy(text)
            | Reason::InterruptedWork(text)
            | Reason::Strayed(text)
            | Reason::NothingToSeal(text)
            | Reason::NoRoom(text)
            | Reason::SourceRefused(text)
            | Reason::KeepDiverged(text)
            | Reason::DivergedWaits(text)
            | Reason::DivergedFromSource(text)
            | Reason::CannotWrite(text)
            | Reason::CannotTell(text)
            | Reason::OnRequest(text)
            | Reason::AsksArchive(text)
            | Reason::StepsDown(text)
            | Reason::SiteUpdated(text)
            | Reason::SiteDemotion(text)
            | Reason::SiteDemotionAborted(text)
            | Reason::SitePromotion(text)
            | Reason::SiteOfferRefused(text)
            | Reason::SiteSuperseded(text)
            | Reason::SiteFencing(text)
            | Reason::SiteUnconfirmed(text)
            | Reason::SiteLacksWal(text)
            | Reason::Handoff(text)
            | Reason::StopToLower(text)
            | Reason::ParametersTakenBack(text)
            | Reason::BackupWaits(text)
            | Reason::DrillDue(text)
            | Reason::DrillWaits(text)
            | Reason::DrillSkipped(text)
            | Reason::DrillAborted(text)
            | Reason::DataCorrupt(text)
            | Reason::VolumeMissing(text)
            | Reason::RestoreTurns(text)
            | Reason::Unusable(text) => text.clone(),
            Reason::Revoked(epoch)
            | Reason::LeaseLost(epoch)
            | Reason::Released(epoch)
            | Reason::Promise(epoch)
            | Reason::StopReceiving(epoch)
            | Reason::ReadEndOfWal(epoch)
            | Reason::ReplayEverything(epoch)
            | Reason::WaitingForLease(epoch)
            | Reason::Preparing(epoch)
            | Reason::OpenGate(epoch)
            | Reason::WaitingForActivation(epoch)
            | Reason::Serving(epoch)
            | Reason::LowerParameters(epoch)
            | Reason::StaleTruth(epoch) => format!("epoch {epoch}"),
            Reason::GiveBack(epoch, cause) => format!("epoch {epoch}: {cause}"),
            Reason::Sealed(epoch, end) => format!("epoch {epoch}, end of WAL {end}"),
            Reason::Promote(epoch, timeline) => format!("epoch {epoch}, timeline {timeline}"),
            Reason::TellPromoted(epoch, fork) => format!("epoch {epoch} at {fork}"),
            Reason::Follow(member, epoch) | Reason::Following(member, epoch) => {
                format!("{member}, epoch {epoch}")
            }
            Reason::Diverged(fork) => format!("diverged at {fork}"),
            Reason::Rewind(member, fork) => format!("source {member}, diverged at {fork}"),
            Reason::AllWell
            | Reason::SiteOfferInDoubt
            | Reason::LeaseSettled
            | Reason::NobodyToInitialize
            | Reason::Paused
            | Reason::StoppedInPause
            | Reason::RuleSatisfied
            | Reason::Witness
            | Reason::NotFormed
            | Reason::NotCurrent
            | Reason::NoPrimaryYet
            | Reason::ForeignProcess
            | Reason::LeavingQuorum
            | Reason::MakeFirstData
            | Reason::AdoptData
            | Reason::TooLittle
            | Reason::PrimaryWithoutGrant
            | Reason::ReadingWal
            | Reason::StartSealed
            | Reason::RestoreSignal
            | Reason::Undrain
            | Reason::Starting
            | Reason::Stopping
            | Reason::SetAside
            | Reason::TakeRestored
            | Reason::TakeBack
            | Reason::DropAside
            | Reason::LivesOnArchive => String::new(),
        }
    }
}

fn join_with_causes(members: &[(MemberName, String)]) -> String {
    members
        .iter()
        .map(|(member, cause)| format!("{member}: {cause}"))
        .collect::<Vec<_>>()
        .join("; ")
}

fn join_names(members: &[MemberName]) -> String {
    members
        .iter()
        .map(MemberName::as_str)
        .collect::<Vec<_>>()
        .join(", ")
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let details = self.details();
        let meaning = self.meaning().trim_end_matches('.');
        if details.is_empty() {
            f.write_str(meaning)
        } else {
            write!(f, "{meaning} ({details})")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_code_is_listed_once() {
        let mut codes: Vec<&str> = ALL.iter().map(|(code, _)| *code).collect();
        let listed = codes.len();
        codes.sort_unstable();
        codes.dedup();
        assert_eq!(codes.len(), listed);
        let mut written = <Reason as strum::VariantNames>::VARIANTS.to_vec();
        written.sort_unstable();
        written.dedup();
        assert_eq!(written, codes);
    }
}
