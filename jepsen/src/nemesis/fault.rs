//! The faults and their classes.

use clap::ValueEnum;

/// A fault to inject.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Fault {
    /// Kill every process on the host.
    KillHost,
    /// Send SIGKILL to clusterd.
    KillDaemon,
    /// Send SIGKILL to the guard.
    KillGuard,
    /// Send SIGKILL to the postmaster.
    KillPostgres,
    /// Send SIGKILL to the startup process.
    KillStartup,
    /// Send SIGKILL to the WAL receiver or, on a primary, to one WAL sender.
    KillReplication,
    /// Send SIGKILL to the checkpointer.
    KillCheckpointer,
    /// Kill the primary's postmaster, then kill and restart the Raft leader's daemon during the
    /// failover.
    KillLeaderInFailover,
    /// Send SIGSTOP to clusterd.
    PauseDaemon,
    /// Send SIGSTOP to the guard.
    PauseGuard,
    /// Send SIGSTOP to every PostgreSQL process.
    FreezePostgres,
    /// Send SIGSTOP to the postmaster only: existing sessions continue and new connections hang.
    FreezePostmaster,
    /// Send SIGSTOP to the startup process.
    FreezeStartup,
    /// Send SIGSTOP to the WAL receiver or, on a primary, to one WAL sender.
    FreezeReplication,
    /// Send SIGSTOP to the checkpointer.
    FreezeCheckpointer,
    /// Freeze the whole host.
    FreezeHost,
    /// Partition the member from all other members, but not from clients.
    Isolate,
    /// Partition the member from all other members and from clients.
    CutAll,
    /// Drop the member's packets to other members.
    Mute,
    /// Drop other members' packets to the member.
    Deafen,
    /// Drop the member's packets to one other member.
    DeafenOne,
    /// Partition the member from one other member.
    CutPair,
    /// Block only the gRPC port; replication and clients continue.
    CutPeerPort,
    /// Block only the PostgreSQL port between members, so that a primary loses just its standbys.
    CutReplication,
    /// Silently drop packets on established connections to other members; new connections work.
    HalfOpen,
    /// Isolate and reconnect the member repeatedly.
    Flap,
    /// Split the cluster in two, with the member in the minority.
    SplitMinority,
    /// Split the cluster in two, with the member in the majority.
    SplitMajority,
    /// Split the cluster in two, with one member that reaches both sides.
    Bridge,
    /// Let each member reach only its two neighbors. Needs five members.
    Ring,
    /// Suspend PostgreSQL on every standby, then isolate the primary after a random delay.
    DegradeThenIsolate,
    /// Suspend PostgreSQL on every standby, then kill the primary's host after a random delay.
    DegradeThenKill,
    /// Suspend PostgreSQL on every standby, then freeze the primary's host after a random delay.
    DegradeThenFreeze,
    /// Kill the postmaster and start the server with `pg_ctl start`.
    StartByHand,
    /// Promote a standby with `pg_ctl promote`.
    PromoteByHand,
    /// Clear `synchronous_standby_names` on the primary with ALTER SYSTEM.
    OverrideRule,
    /// Clear `primary_conninfo` on a standby with ALTER SYSTEM.
    OverrideSource,
    /// Run `clusterctl switchover`.
    Switchover,
    /// Run `clusterctl restart`.
    Restart,
    /// Run `clusterctl reinit` on a standby.
    Reinit,
    /// Apply a series of valid and invalid settings changes.
    Settings,
    /// Replace the data directory with an older copy.
    OldData,
    /// Replace the Raft log with an older copy, then replace the member.
    OldRaft,
    /// Wipe the host's disk, then replace the member.
    WipeDisk,
    /// Fill the disk completely.
    FillDisk,
    /// Freeze the disk, so that writes block.
    StopDisk,
    /// Let the disk accept writes only intermittently.
    SlowDisk,
    /// Make the disk return I/O errors.
    FailDisk,
    /// Cut the host's power, discarding unflushed writes.
    CutPower,
    /// Cut the power of all hosts at once.
    ClusterPowerLoss,
    /// Deny all members access to the repository.
    CloseArchive,
    /// Freeze the repository, so that writes block.
    StopArchive,
    /// Deny access to the archive, write many segments, and then change the primary.
    Backlog,
    /// The same, after the standbys have removed those segments.
    BacklogBeyondLimits,
    /// The same, after a standby was cloned without those segments.
    BacklogAndClone,
    /// Make the object store refuse connections.
    RefuseStore,
    /// Make the object store report that it is overloaded.
    FailStore,
    /// Break connections to the object store in mid-transfer.
    BreakStore,
    /// Make the object store accept requests but never respond.
    SilenceStore,
    /// Make the object store acknowledge uploads without storing them.
    LyingStore,
    /// Step the daemon's wall clock by an hour.
    StepClock,
    /// Make all of the daemon's clocks jump ahead.
    JumpClock,
    /// Make the daemon's clocks run 5% fast.
    FastClock,
    /// Make the daemon's clocks run 5% slow.
    SlowClock,
    /// Stop the daemon's clocks.
    HaltClock,
    /// Block other members' connections to the member's gRPC port; its own connections work.
    CloseInbound,
    /// Block the member's connections to other members' gRPC ports; theirs work.
    CloseOutbound,
    /// Block other members' connections to the member's PostgreSQL port.
    CloseInboundPostgres,
    /// Block the member's connections to other members' PostgreSQL ports.
    CloseOutboundPostgres,
    /// Cut the power of the primary's host. The other members get no reply, not even a reset.
    LoseHost,
    /// Cut the power of the primary's host, and run `pg_ctl start` on it without the daemon.
    RebootByHand,
    /// Limit the write rate of the data, WAL and tablespace volumes.
    SlowVolumes,
    /// Fill the data, WAL or tablespace volume.
    FillVolume,
    /// Fill the data or tablespace volume of every member.
    FillAllVolumes,
    /// Reboot the host without its WAL or tablespace volume.
    UnmountVolume,
    /// Slow down a standby's replay.
    SlowReplay,
    /// Inject a fault during a switchover.
    DuringSwitchover,
    /// Inject a fault during `clusterctl restart`.
    DuringRestart,
    /// Inject a fault during a slow `clusterctl reinit`.
    DuringReinit,
    /// Inject a fault during a slow `clusterctl reinit --from-backup`.
    DuringRebuild,
    /// Inject a fault during a slow backup.
    DuringBackup,
    /// Cut the power of all hosts in a series of large settings changes.
    DuringSettings,
    /// Crash the primary, and inject a fault while its successor is promoted.
    DuringPromotion,
    /// Crash the primary, and inject a fault while it rejoins.
    DuringRejoin,
    /// Isolate the primary until it is replaced, and inject a fault while it is rewound.
    DuringRewind,
    /// Fail the primary while a standby replays slowly.
    WithSlowReplay,
    /// Fail the primary while a standby's volumes are slow.
    WithSlowVolumes,
    /// Fail the primary while a standby lacks a volume.
    WithoutVolume,
    /// Switch over or crash the primary while a standby's daemon is down.
    WithoutDaemon,
    /// Switch over or crash the primary while a standby's host is down.
    WithoutHost,
    /// Drop all packets between members for 1.5 to 8 s. Clients still reach them.
    LinksDown,
    /// Freeze all hosts for 1.5 to 8 s.
    HostsStall,
    /// Occupy all CPUs of the machine, and reload the primary's daemon.
    CpuStarvation,
    /// Delay every login by a second, and reload the primary's daemon.
    SlowLogins,
    /// Silence the name server, and drop all packets between members for the first 1.5 s.
    DnsFailure,
}

/// A class of faults. Every class in the selected menu must occur in a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Class {
    /// Killed processes.
    Kill,
    /// Suspended processes.
    Stop,
    /// Network faults of one member.
    Cut,
    /// Partitions between groups of members.
    Split,
    /// Loss of all standbys, followed by loss of the primary.
    Degrade,
    /// Manual changes that bypass the daemon.
    ByHand,
    /// Operations requested with `clusterctl`.
    Operator,
    /// Rolled-back or wiped member state.
    Copy,
    /// Disk faults.
    Disk,
    /// Power loss of the whole cluster.
    Power,
    /// Faults of a filesystem repository.
    Archive,
    /// A change of primary while much WAL is unarchived.
    Backlog,
    /// Faults of an object store repository.
    Store,
    /// Clock faults.
    Clock,
    /// Connections blocked in one direction.
    OneWay,
    /// Loss of the primary's host and its unflushed writes.
    Loss,
    /// Slow, full or unmounted volumes, and slow replay.
    Volume,
    /// An operation that a fault interrupts.
    Operation,
    /// A failure of the primary, with a second fault during the recovery.
    Recovery,
    /// An impaired standby, followed by a change of primary.
    Impaired,
    /// A passing condition of all members, which must cause no harm.
    Disturbance,
}

/// The members that a fault can target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// Any member.
    Any,
    /// Only the primary.
    Primary,
    /// Only a standby.
    Standby,
    /// Any member that runs PostgreSQL.
    Database,
}

impl Class {
    /// Whether faults of this class need a specially configured cluster.
    pub fn needs_setup(self) -> bool {
        matches!(
            self,
            Class::Disk
                | Class::Power
                | Class::Archive
                | Class::Backlog
                | Class::Store
                | Class::Clock
                | Class::Disturbance
        ) || self.needs_volumes()
    }

    /// Whether faults of this class run on hosts with separate volumes.
    pub fn needs_volumes(self) -> bool {
        matches!(
            self,
            Class::Loss | Class::Volume | Class::Operation | Class::Recovery | Class::Impaired
        )
    }
}

impl Fault {
    /// The fault's class.
    pub fn class(self) -> Class {
        match self {
            Fault::KillHost
            | Fault::KillDaemon
            | Fault::KillGuard
            | Fault::KillPostgres
            | Fault::KillStartup
            | Fault::KillReplication
            | Fault::KillCheckpointer
            | Fault::KillLeaderInFailover => Class::Kill,
            Fault::PauseDaemon
            | Fault::PauseGuard
            | Fault::FreezePostgres
            | Fault::FreezePostmaster
            | Fault::FreezeStartup
            | Fault::FreezeReplication
            | Fault::FreezeCheckpointer
            | Fault::FreezeHost => Class::Stop,
            Fault::Isolate
            | Fault::CutAll
            | Fault::Mute
            | Fault::Deafen
            | Fault::DeafenOne
            | Fault::CutPair
            | Fault::CutPeerPort
            | Fault::CutReplication
            | Fault::HalfOpen
            | Fault::Flap => Class::Cut,
            Fault::SplitMinority | Fault::SplitMajority | Fault::Bridge | Fault::Ring => {
                Class::Split
            }
            Fault::DegradeThenIsolate | Fault::DegradeThenKill | Fault::DegradeThenFreeze => {
                Class::Degrade
            }
            Fault::StartByHand
            | Fault::PromoteByHand
            | Fault::OverrideRule
            | Fault::OverrideSource => Class::ByHand,
            Fault::Switchover | Fault::Restart | Fault::Reinit | Fault::Settings => Class::Operator,
            Fault::OldData | Fault::OldRaft | Fault::WipeDisk => Class::Copy,
            Fault::FillDisk
            | Fault::StopDisk
            | Fault::SlowDisk
            | Fault::FailDisk
            | Fault::CutPower => Class::Disk,
            Fault::ClusterPowerLoss => Class::Power,
            Fault::CloseArchive | Fault::StopArchive => Class::Archive,
            Fault::Backlog | Fault::BacklogBeyondLimits | Fault::BacklogAndClone => Class::Backlog,
            Fault::RefuseStore
            | Fault::FailStore
            | Fault::BreakStore
            | Fault::SilenceStore
            | Fault::LyingStore => Class::Store,
            Fault::StepClock
            | Fault::JumpClock
            | Fault::FastClock
            | Fault::SlowClock
            | Fault::HaltClock => Class::Clock,
            Fault::CloseInbound
            | Fault::CloseOutbound
            | Fault::CloseInboundPostgres
            | Fault::CloseOutboundPostgres => Class::OneWay,
            Fault::LoseHost | Fault::RebootByHand => Class::Loss,
            Fault::SlowVolumes
            | Fault::FillVolume
            | Fault::FillAllVolumes
            | Fault::UnmountVolume
            | Fault::SlowReplay => Class::Volume,
            Fault::DuringSwitchover
            | Fault::DuringRestart
            | Fault::DuringReinit
            | Fault::DuringRebuild
            | Fault::DuringBackup
            | Fault::DuringSettings => Class::Operation,
            Fault::DuringPromotion | Fault::DuringRejoin | Fault::DuringRewind => Class::Recovery,
            Fault::WithSlowReplay
            | Fault::WithSlowVolumes
            | Fault::WithoutVolume
            | Fault::WithoutDaemon
            | Fault::WithoutHost => Class::Impaired,
            Fault::LinksDown
            | Fault::HostsStall
            | Fault::CpuStarvation
            | Fault::SlowLogins
            | Fault::DnsFailure => Class::Disturbance,
        }
    }

    /// The members that the fault can target.
    pub fn target(self) -> Target {
        match self {
            Fault::DegradeThenIsolate
            | Fault::DegradeThenKill
            | Fault::DegradeThenFreeze
            | Fault::KillLeaderInFailover
            | Fault::OverrideRule
            | Fault::Switchover => Target::Primary,
            Fault::KillStartup
            | Fault::FreezeStartup
            | Fault::PromoteByHand
            | Fault::OverrideSource
            | Fault::Reinit => Target::Standby,
            Fault::OldData | Fault::OldRaft | Fault::WipeDisk => Target::Database,
            Fault::SlowReplay
            | Fault::DuringSwitchover
            | Fault::DuringReinit
            | Fault::DuringRebuild
            | Fault::DuringBackup => Target::Standby,
            Fault::CloseInboundPostgres => Target::Primary,
            Fault::CloseOutboundPostgres => Target::Standby,
            _ => match self.class() {
                Class::Loss | Class::Recovery | Class::Disturbance => Target::Primary,
                Class::Impaired | Class::Backlog => Target::Standby,
                Class::Volume | Class::Operation => Target::Database,
                _ => Target::Any,
            },
        }
    }

    /// Whether this is a single failure, which another fault may overlap.
    pub fn is_single_failure(self) -> bool {
        !matches!(self.class(), Class::Split | Class::Degrade | Class::Power) && self != Fault::Flap
    }

    /// Whether the fault must be injected on its own into a healthy cluster. Destroying a disk or
    /// disabling synchronous replication inevitably loses data when combined with a second fault,
    /// and a disturbance is harmless only on its own.
    pub fn is_exclusive(self) -> bool {
        matches!(self.class(), Class::Copy | Class::Disturbance) || self == Fault::OverrideRule
    }

    /// Whether the fault drops network packets.
    pub fn is_cut(self) -> bool {
        matches!(self.class(), Class::Cut | Class::OneWay | Class::Split)
    }
}
