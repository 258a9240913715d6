//! The reason for each decision: a stable code for machines and a sentence for operators.
//!
//! `docs/reference/reasons.md` is generated from [`ALL`].

use std::fmt;
use std::sync::LazyLock;
use std::time::Duration;

use crate::base::{Epoch, Lsn, MemberName, NodeId, TimelineId};

/// Defines [`Reason`]. A variant's name is its code, its doc comment is the sentence that operators
/// read, and the expression after `=>` displays the details of one occurrence. Epochs are not
/// displayed: every log line has one, and operators do not need them.
macro_rules! reasons {
    ($(
        $(#[doc = $meaning:literal])+
        $(#[strum(serialize = $code:tt)])?
        $variant:ident $(($($field:ident: $kind:ty),+) => $details:expr)?,
    )+) => {
        /// Why an action is taken or delayed.
        #[derive(Clone, Debug, PartialEq, Eq, strum::IntoStaticStr, strum::VariantNames)]
        #[strum(serialize_all = "kebab-case")]
        pub enum Reason {$(
            $(#[doc = $meaning])+
            $(#[strum(serialize = $code)])?
            $variant $(($($kind),+))?,
        )+}

        /// The code and meaning of every reason.
        pub static ALL: LazyLock<Vec<(&str, &str)>> = LazyLock::new(|| {
            let codes = <Reason as strum::VariantNames>::VARIANTS.iter().copied();
            codes.zip([$(concat!($($meaning),+)),+].map(str::trim_start)).collect()
        });

        impl fmt::Display for Reason {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                match self {$(
                    Reason::$variant $(($($field),+))? => {
                        describe(f, concat!($($meaning),+), &[$(&$details)?])
                    }
                )+}
            }
        }
    };
}

reasons! {
    // Decisions of the Raft leader.
    /// The cluster is healthy.
    AllWell,
    /// Not all members are healthy.
    Degraded(unhealthy: Vec<(MemberName, String)>) => join_with_causes(unhealthy),
    /// The chosen member was not promoted in time, and another member is ready.
    PromotionStalled(member: MemberName) => member,
    /// Recording a member's new address, tags or data directory.
    MemberChanged(member: MemberName) => member,
    /// The new lease duration is in effect on all members.
    LeaseSettled,
    /// Bootstrap is waiting for a member with an existing database, or for all database members to
    /// be reachable so that one can run initdb.
    NobodyToInitialize,
    /// Bootstrap is blocked because several members have an existing data directory. Keep one and
    /// move the others away.
    #[strum(serialize = "several-bring-data")]
    SeveralHaveData(members: Vec<MemberName>) => join_names(members),
    /// A member is bootstrapping the cluster.
    Initializing(member: MemberName) => member,
    /// Bootstrap is complete; recording the database system identifier.
    #[strum(serialize = "first-data-exists")]
    Bootstrapped(member: MemberName) => member,
    /// Standby cluster: the standby leader streams from the remote primary, and the other members
    /// stream from the standby leader.
    StandbyLeader(member: MemberName) => member,
    /// Recording the state of the sites.
    SiteUpdated(detail: String) => detail,
    /// This site is being demoted.
    SiteDemotion(progress: String) => progress,
    /// Aborting the demotion of this site.
    SiteDemotionAborted(cause: String) => cause,
    /// The other site has offered this site the active role.
    SitePromotion(progress: String) => progress,
    /// Refusing a site switchover; the other site becomes active again.
    SiteOfferRefused(cause: String) => cause,
    /// The other site was promoted, so this site is passive.
    SiteSuperseded(detail: String) => detail,
    /// Waiting for the other site to stop its primary. If it cannot, stop its hosts or run
    /// `clusterctl site unpair`.
    SiteFencing(site: String) => site,
    /// This site stays read-only until the other site confirms that it was not promoted meanwhile.
    /// If you have verified that yourself, run `clusterctl site confirm-active`.
    SiteUnconfirmed(site: String) => site,
    /// No reachable member has all WAL that the promotion of this site requires. Start the missing
    /// members, promote the other site again, or accept the loss with `clusterctl failover`.
    SiteLacksWal(position: String) => position,
    /// A handoff to this site is in progress.
    Handoff(progress: String) => progress,
    /// The other site is unreachable and may have taken over, so this site stays passive. Restore
    /// the link, or verify that the other site has no primary and run `clusterctl promote-cluster`.
    SiteOfferInDoubt,
    /// Recording the cluster's initial timeline, taken from the remote primary or the bootstrap data directory.
    #[strum(serialize = "begins-on")]
    FirstTimeline(timeline: TimelineId) => format!("timeline {timeline}"),
    /// The snapshot failed because the member taking it has been unreachable for 30 seconds.
    #[strum(serialize = "snapshot-void")]
    SnapshotAbandoned(member: MemberName) => member,
    /// Starting a job that is due under backup_schedule, verify_schedule or prune_schedule.
    BackupDue(member: MemberName) => member,
    /// A scheduled backup, verification or pruning job is due and will start as soon as a member can run it.
    BackupWaits(cause: String) => cause,
    /// A scheduled backup, verification or pruning job failed because its member has been
    /// unreachable for 30 seconds; it may be retried.
    #[strum(serialize = "backup-void")]
    BackupAbandoned(member: MemberName) => member,
    /// A scheduled drill is due and starts.
    DrillDue(drill: String) => drill,
    /// A scheduled drill is due and will start if its preconditions are met before its window closes.
    DrillWaits(cause: String) => cause,
    /// A scheduled drill could not start in its window and is recorded as skipped.
    DrillSkipped(cause: String) => cause,
    /// The running drill cannot finish and is recorded as failed.
    DrillAborted(cause: String) => cause,
    /// Corruption is suspected or confirmed in a member's data directory.
    DataCorrupt(finding: String) => finding,
    /// Rebuilding a corrupt member from a verified primary, after a switchover if necessary.
    RepairCorruption(member: MemberName) => member,
    /// Switching over, because sessions in a database fail on the primary and work on this standby.
    BrokenDatabase(member: MemberName) => member,
    /// A member that was corrupt has passed a complete scrub.
    CorruptionCleared(member: MemberName) => member,
    /// This member needs a clone, but the primary is corrupt and no intact standby is available.
    CorruptSource(member: MemberName) => member,
    /// The data is incomplete, so it is not started, copied or replaced.
    VolumeMissing(detail: String) => detail,
    /// Recording a change in commits that bypass synchronous replication on the primary;
    /// `clusterctl history` has the details, updated at most once a minute.
    CommitsBypassed(member: MemberName) => member,
    /// Failover has been blocked for a full lease duration by members that may hold acknowledged
    /// commits; `clusterctl history` shows since when and what is at risk.
    #[strum(serialize = "tells-missing")]
    ReportMissing(members: Vec<MemberName>) => join_names(members),
    /// Stopping the primary to switch the cluster to the restored data, or back to the pre-restore data.
    #[strum(serialize = "restore-turns")]
    RestoreBeginsGeneration(target: String) => target,
    /// Promotion is waiting for members to switch to the restored data directory or, after
    /// `clusterctl restore undo`, back to the pre-restore one.
    RestoreWaits(members: Vec<MemberName>) => join_names(members),
    /// The restore was aborted because the member preparing it has been unreachable for 10 minutes;
    /// no data was changed.
    #[strum(serialize = "restore-void")]
    RestoreAbandoned(member: MemberName) => member,
    /// A stage of the major upgrade is complete.
    UpgradeAdvances(stage: &'static str) => stage,
    /// A major upgrade is in progress (see `clusterctl upgrade status`).
    UpgradeWaits(stage: &'static str, members: Vec<MemberName>) => format!("{stage} {}", join_names(members)).trim_end(),
    /// The major upgrade cannot continue, so the old version starts again with all its data.
    UpgradeFails(why: String) => why,
    /// Starting failover: the primary has not renewed its lease.
    PrimarySilent(age: Duration) => format!("for {} ms", age.as_millis()),
    /// Failover is delayed until the primary's lease expires, because there were several failovers
    /// in the last 10 minutes.
    Flapping(count: usize) => format!("{count} failovers"),
    /// The primary has not renewed its lease. It gets more time, because it may be working or has no
    /// successor.
    AwaitingPrimary(cause: String) => cause,
    /// The cluster is paused: there is no automatic failover until `clusterctl resume`. The lease
    /// is still enforced.
    Paused,
    /// `clusterctl unmanage` has ended the cluster, and no member is ever promoted again. Run
    /// `clusterctl unmanage --standby` on the remaining hosts.
    Dissolved,
    /// The whole cluster is stopping: first the primary, then the standbys.
    ClusterStopping(awaited: Vec<MemberName>) => join_names(awaited),
    /// The cluster is stopped on purpose, until `clusterctl start`.
    ClusterStopped,
    /// Waiting for members to stop replication and report their end of WAL before choosing a primary.
    Sealing(members: Vec<MemberName>) => join_names(members),
    /// Waiting for the old primary's lease to expire before promoting another member.
    LeaseRunning(left: Duration) => format!("{} ms left", left.as_millis()),
    /// Failover is not possible: no member can be promoted. `clusterctl failover` can promote a
    /// member with complete data, and records the possible data loss.
    NoCandidate(refused: Vec<(MemberName, String)>) => join_with_causes(refused),
    /// Promoting the best candidate to primary.
    Chosen(member: MemberName) => member,
    /// Promoting the former primary again, because it is the best candidate.
    RestartInPlace(member: MemberName) => member,
    /// Promoting the first primary of a new cluster.
    FirstPrimary(member: MemberName) => member,
    /// Waiting for the new primary to leave recovery.
    WaitingForPromotion(member: MemberName) => member,
    /// The new primary's synchronous replication requirement is met; allowing client connections.
    #[strum(serialize = "rule-satisfied")]
    QuorumSatisfied,
    /// Adding synchronous standbys that are verified to be streaming.
    #[strum(serialize = "standby-joins-rule")]
    StandbyJoins(members: Vec<MemberName>) => join_names(members),
    /// Removing synchronous standbys that do not acknowledge commits or are no longer eligible.
    #[strum(serialize = "standby-leaves-rule")]
    StandbyLeaves(leaving: Vec<(MemberName, String)>) => join_with_causes(leaving),
    /// Replacing synchronous standbys.
    StandbySwapped(joining: Vec<MemberName>, leaving: Vec<(MemberName, String)>) =>
        format!("adding {}; removing {}", join_names(joining), join_with_causes(leaving)),
    /// Changing the number of standbys that must acknowledge each commit.
    ConfirmationsChange(from: u32, to: u32) => format!("from {from} to {to}"),
    /// Switching to asynchronous replication, because no standby is available or the mode is
    /// `async`. In `sync` mode, automatic failover is not possible until a synchronous standby is
    /// back.
    Degrade(leaving: Vec<(MemberName, String)>) => join_with_causes(leaving),
    /// Resuming synchronous replication: a standby is verified to be streaming.
    Restore(members: Vec<MemberName>) => join_names(members),
    /// The new synchronous standby configuration is in effect, and its standbys have all earlier
    /// acknowledged commits.
    #[strum(serialize = "rule-proven")]
    QuorumVerified(quorum: String) => quorum,
    /// Withdrawing a synchronous standby configuration that was proposed but never applied.
    #[strum(serialize = "rule-withdrawn")]
    QuorumWithdrawn(quorum: String) => quorum,
    /// The new primary accepts connections once enough synchronous standbys have flushed WAL up to
    /// its promotion.
    WaitingForConfirmation(detail: String) => detail,
    /// Commits are blocked: too few synchronous standbys are acknowledging them.
    WritesWait(have: usize, need: u32) => format!("{have} of {need} required"),
    /// Starting failover: the primary has lost replication to standbys that the Raft leader can
    /// still reach.
    ReplicationLost(age: Duration) => format!("for {} ms", age.as_millis()),
    /// Failover is blocked until enough of the members that may hold acknowledged commits are back.
    /// `clusterctl failover` forces it and records the possible data loss.
    MissingMembers(members: Vec<MemberName>) => join_names(members),
    /// The failover candidate is fetching missing WAL from the most advanced member.
    FastForward(member: MemberName, from: MemberName) => format!("{member} from {from}"),
    /// The target of a forced failover is fetching the WAL that only the archive has.
    FetchArchivedWal(member: MemberName) => member,
    /// A switchover is in progress.
    Switchover(step: String) => step,
    /// An operator requested a forced failover.
    FailoverRequested(member: MemberName) => member,
    /// An operator requested a restart of the primary.
    RestartRequested(member: MemberName) => member,
    /// The requested operation completed.
    RequestDone(detail: String) => detail,
    /// The requested operation failed.
    RequestFailed(cause: String) => cause,
    /// Starting a scheduled operation, with the same checks as a manual request.
    ScheduleDue(operation: String) => operation,
    /// Skipping a scheduled operation, because it is overdue or its conditions are not met.
    ScheduleDropped(detail: String) => detail,
    /// A member's maintenance window has expired; it can again be synchronous, be promoted and
    /// serve reads.
    MaintenanceOver(member: MemberName) => member,
    /// The requested operation is waiting for a member.
    WaitingForMember(member: MemberName, what: String) => format!("{member}: {what}"),
    /// Replacing a member that lost its Raft store: it catches up under a new node ID and then
    /// takes over the old vote.
    Replacing(member: MemberName) => member,
    /// Adding a new member: it becomes a voter once it has caught up with the Raft log.
    Joining(member: MemberName) => member,
    /// Removing a Raft node that no longer belongs to any member.
    Retiring(node: NodeId) => format!("node {node}"),
    /// Moving Raft leadership off the primary's host, so that a failover does not have to wait for
    /// an election.
    LeaderOnPrimary(member: MemberName) => member,
    /// Moving Raft leadership to a member that can reach the primary, or the members whose WAL a
    /// failover needs.
    LeaderPartitioned(member: MemberName) => member,

    // Decisions of a member.
    /// This member is a witness: it votes but runs no PostgreSQL.
    Witness,
    /// The Raft group has not formed yet.
    NotFormed,
    /// Waiting for contact with the Raft leader; the local cluster state may be stale since
    /// clusterd started.
    NotCurrent,
    /// A long-running operation is in progress.
    Busy(operation: String) => operation,
    /// There is no primary to follow yet.
    NoPrimaryYet,
    /// Killing PostgreSQL processes that were started on this data directory outside clusterd.
    ForeignProcess,
    /// A rewind, clone or initdb was interrupted; the data directory must be rebuilt before
    /// PostgreSQL can start.
    InterruptedWork(operation: String) => operation,
    /// PostgreSQL was promoted or run read-write outside clusterd; its data directory is
    /// quarantined and will be replaced by a clone.
    Strayed(detail: String) => detail,
    /// The data directory was rolled back to an older state. It is treated as a new copy that has
    /// acknowledged no commits.
    RolledBack(end: Lsn, reached: Lsn) => format!("WAL ends at {end} but had reached {reached}"),
    /// PostgreSQL stays stopped while the cluster is paused. `clusterctl restart` or `clusterctl
    /// resume` starts it.
    StoppedInPause,
    /// The last attempt failed and is retried after a delay.
    BackingOff(left: Duration) => format!("{} ms left", left.as_millis()),
    /// This standby has WAL that the primary sent and later lost. It may contain acknowledged
    /// commits, so it is not rewound automatically.
    RewindNeedsConsent(member: MemberName, fork: Lsn) => format!("{member} lost WAL after {fork}"),
    /// The data of this standby is replaced once it is no longer a synchronous standby.
    LeavingQuorum,
    /// Running initdb to bootstrap the cluster.
    #[strum(serialize = "make-first-data")]
    RunInitdb,
    /// Bootstrapping the cluster from the existing data directory.
    AdoptData,
    /// Stopping PostgreSQL: it is running as a primary, but the cluster has not given it that role.
    PrimaryWithoutGrant,
    /// Stopping PostgreSQL immediately: it is no longer the primary.
    Revoked(_epoch: Epoch) => "",
    /// PostgreSQL is suspended, because the primary lease has expired. A renewal resumes it.
    Suspended(_epoch: Epoch) => "",
    /// Stopping PostgreSQL: the primary lease has expired.
    LeaseLost(_epoch: Epoch) => "",
    /// Releasing the primary role, which this member can no longer hold.
    #[strum(serialize = "give-back")]
    ReleaseGrant(_epoch: Epoch, cause: String) => cause,
    /// The primary role is released and all PostgreSQL processes have exited; the next promotion
    /// need not wait for the lease to expire.
    Released(_epoch: Epoch) => "",
    /// Recording on disk that this member no longer acknowledges WAL from earlier primaries.
    Promise(_epoch: Epoch) => "",
    /// Stopping the WAL receiver to determine the final end of WAL.
    StopReceiving(_epoch: Epoch) => "",
    /// Waiting for recovery to replay the local WAL.
    ReadingWal,
    /// Reading the end of WAL from pg_wal, because PostgreSQL is stopped or replay is slow or
    /// blocked.
    ReadEndOfWal(_epoch: Epoch) => "",
    /// Lifting the replay pause or apply delay, because this standby's remaining WAL is needed now.
    ReplayEverything(_epoch: Epoch) => "",
    /// Replication is stopped and the end of WAL is reported; waiting for a new primary.
    Sealed(_epoch: Epoch, end: Lsn) => format!("end of WAL {end}"),
    /// This member cannot take part in choosing a primary: it has no usable data directory.
    NothingToSeal(cause: String) => cause,
    /// Starting PostgreSQL in recovery, without a replication source.
    StartSealed,
    /// Chosen as primary; waiting for the Raft leader to confirm the lease before promoting.
    WaitingForLease(_epoch: Epoch) => "",
    /// Promoting PostgreSQL.
    Promote(_epoch: Epoch, timeline: TimelineId) => format!("timeline {timeline}"),
    /// Setting up roles and replication slots after promotion.
    Preparing(_epoch: Epoch) => "",
    /// Recording the start of the new timeline.
    #[strum(serialize = "tell-promoted")]
    ReportPromotion(_epoch: Epoch, fork: Lsn) => format!("at {fork}"),
    /// Recreating `standby.signal` under the running primary, so that any later start is read-only.
    RestoreSignal,
    /// Allowing client connections to the new primary.
    #[strum(serialize = "open-gate")]
    AdmitClients(_epoch: Epoch) => "",
    /// Waiting for the new primary to be activated, which allows client connections.
    WaitingForActivation(_epoch: Epoch) => "",
    /// This member is the primary.
    Serving(_epoch: Epoch) => "",
    /// Shutting down the primary cleanly to become a standby cluster, so that the remote cluster
    /// receives all WAL.
    StepsDown(remote_primary: String) => remote_primary,
    /// Shutting down the primary cleanly for a restart in place, which is required to lower these
    /// parameters.
    StopToLower(parameters: String) => parameters,
    /// Starting the primary again after a clean shutdown. It keeps its timeline and its unlogged
    /// tables.
    StartPrimary(_epoch: Epoch) => "",
    /// Waiting up to a minute for the last primary to start, because any other member would empty the
    /// unlogged tables. Use `clusterctl failover` to stop waiting.
    AwaitingRestart(member: MemberName) => member,
    /// Switchover: blocking writes until the target has received all WAL.
    Drain(member: MemberName) => member,
    /// The switchover was cancelled; allowing client connections again.
    Undrain,
    /// Configuring the standby to stream from its upstream server.
    Follow(member: MemberName, _epoch: Epoch) => member,
    /// This standby is following its upstream server.
    Following(member: MemberName, _epoch: Epoch) => member,
    /// Waiting for the local cluster state to catch up with a change of primary that this member has
    /// already seen.
    #[strum(serialize = "stale-truth")]
    StaleState(_epoch: Epoch) => "",
    /// Stopping PostgreSQL for a rewind: its WAL has diverged from the primary's history.
    Diverged(fork: Lsn) => format!("diverged at {fork}"),
    /// Not following the upstream server, because that would lose this site's data.
    SourceRefused(cause: String) => cause,
    /// Copying the data directory, which has diverged from the other site. The copy is kept until
    /// `clusterctl site discard`.
    KeepDiverged(detail: String) => detail,
    /// The data directory has diverged from the other site and is not overwritten yet.
    DivergedWaits(cause: String) => cause,
    /// Stopping PostgreSQL for a rewind or clone: its WAL has diverged from the other site.
    DivergedFromSource(detail: String) => detail,
    /// Running pg_rewind to remove the diverged WAL.
    Rewind(member: MemberName, fork: Lsn) => format!("source {member}, diverged at {fork}"),
    /// Cloning a new data directory; an existing one is kept until the clone is complete.
    Clone(member: MemberName, what: String) => format!("{member}: {what}"),
    /// Removing the old data directory before cloning: there is not enough disk space for both, and
    /// postgres.clone_in_place is on.
    CloneInPlace(member: MemberName, what: String) => format!("{member}: {what}"),
    /// Cannot rejoin: there is not enough disk space for a clone next to the old data directory.
    #[strum(serialize = "no-room")]
    NoSpace(detail: String) => detail,
    /// PostgreSQL is starting.
    Starting,
    /// PostgreSQL is stopping.
    Stopping,
    /// PostgreSQL is not responding.
    Unresponsive(age: Duration) => format!("for {} ms", age.as_millis()),
    /// Stopping the primary: it cannot write, or every new session fails.
    CannotWrite(cause: String) => cause,
    /// Could not determine the state of PostgreSQL; taking no action.
    #[strum(serialize = "cannot-tell")]
    StatusUnknown(cause: String) => cause,
    /// Restarting the standby: replay is paused because a parameter such as max_connections is
    /// lower than on the primary.
    #[strum(serialize = "too-little")]
    ParameterTooLow,
    /// Restarting this standby, because every new session fails.
    LoginsFail,
    /// Restarting this standby before its promotion, to load its copies of the logical slots.
    LoadSlots,
    /// Streaming from the primary instead, because the `replicatefrom` upstream is sending no WAL.
    LeavesSource(member: MemberName) => member,
    /// Restoring WAL from the archive, because it is not available by streaming.
    #[strum(serialize = "asks-archive")]
    NeedsArchive(detail: String) => detail,
    /// This standby is tagged `nostream` and restores WAL from the archive only.
    #[strum(serialize = "lives-on-archive")]
    ArchiveOnly,
    /// Carrying out an operator's request.
    OnRequest(operation: String) => operation,
    /// The data directory is unusable and is not replaced automatically.
    Unusable(cause: String) => cause,
    /// Moving the pre-restore data directory aside; it is kept until `clusterctl restore confirm`.
    #[strum(serialize = "set-aside")]
    SavePreviousData,
    /// Installing the restored copy as this member's data directory.
    #[strum(serialize = "take-restored")]
    InstallRestoredData,
    /// The restore or upgrade was undone; moving the previous data directory back.
    #[strum(serialize = "take-back")]
    ReinstatePreviousData,
    /// Removing the data directory from before a restore or upgrade, which is no longer needed.
    #[strum(serialize = "drop-aside")]
    RemovePreviousData,
    /// Performing this member's step of a major upgrade or its undo.
    UpgradeStep(step: &'static str) => step,
}

impl Reason {
    /// The stable code, as listed in [`ALL`].
    pub fn code(&self) -> &'static str {
        self.into()
    }
}

fn describe(
    f: &mut fmt::Formatter<'_>,
    meaning: &str,
    details: &[&dyn fmt::Display],
) -> fmt::Result {
    let meaning = meaning.trim_start().trim_end_matches('.');
    let details: String = details.iter().map(ToString::to_string).collect();
    if details.is_empty() {
        f.write_str(meaning)
    } else {
        write!(f, "{meaning} ({details})")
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
