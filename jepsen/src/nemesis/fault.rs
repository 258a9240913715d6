//! The faults, their classes, and the menus that group them.

use clap::ValueEnum;

/// Whole-cluster power losses in one pass through a menu; other faults occur once.
const POWER_LOSSES: usize = 4;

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
    /// Faults of an object store repository.
    Store,
    /// Clock faults.
    Clock,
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
            Class::Disk | Class::Power | Class::Archive | Class::Store | Class::Clock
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
            _ => Target::Any,
        }
    }

    /// Whether this is a single failure, during which writes must resume without operator action.
    pub fn is_single_failure(self) -> bool {
        !matches!(self.class(), Class::Split | Class::Degrade | Class::Power) && self != Fault::Flap
    }

    /// Whether the fault must be injected on its own into a healthy cluster. Destroying a disk or
    /// disabling synchronous replication inevitably loses data when combined with a second fault.
    pub fn is_exclusive(self) -> bool {
        self.class() == Class::Copy || self == Fault::OverrideRule
    }

    /// Whether the fault drops network packets.
    pub fn is_cut(self) -> bool {
        matches!(self.class(), Class::Cut | Class::Split)
    }
}

/// A set of faults to choose from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Menu {
    /// Kill, freeze or partition any one member.
    Members,
    /// Cut the primary off from its standbys or all hosts, or fail it while its synchronous quorum
    /// degrades.
    Cuts,
    /// Partition groups of members, or make the network flap.
    Splits,
    /// Run planned operations and make manual changes that bypass the daemon.
    People,
    /// Roll back or wipe a member's data directory or Raft log.
    Copies,
    /// Fill, slow down, freeze or fail disks, and cut power. Each host gets its own disk.
    Disks,
    /// Block repository writes and fail primaries, then verify a restore.
    Archive,
    /// Like `archive`, with an object store that is unreachable, overloaded, unresponsive or loses
    /// uploads.
    Store,
    /// Skew daemon clocks and fail primaries.
    Clocks,
    /// Inject kills, freezes, partitions, planned operations and power loss, none of which may need
    /// an operator.
    Production,
    /// Combine the menus that need no special setup: members, cuts, splits, people and copies.
    All,
}

impl Menu {
    /// The menu's faults for a cluster of `members` members.
    pub fn faults(self, members: usize) -> Vec<Fault> {
        let all = Fault::value_variants().iter().copied();
        let is_possible = |fault: &Fault| *fault != Fault::Ring || members >= 5;
        let is_loss = |fault: &Fault| {
            let losses = [
                Fault::KillHost,
                Fault::Isolate,
                Fault::PauseDaemon,
                Fault::Switchover,
            ];
            losses.contains(fault)
        };
        let is_included = |fault: &Fault| match self {
            Menu::Members => matches!(fault.class(), Class::Kill | Class::Stop | Class::Cut),
            Menu::Cuts => {
                fault.class() == Class::Degrade
                    || matches!(
                        fault,
                        Fault::CutReplication | Fault::Isolate | Fault::CutAll
                    )
            }
            Menu::Splits => {
                fault.class() == Class::Split
                    || matches!(fault, Fault::Flap | Fault::CutPair | Fault::DeafenOne)
            }
            Menu::People => matches!(fault.class(), Class::ByHand | Class::Operator),
            Menu::Copies => fault.class() == Class::Copy,
            Menu::Disks => fault.class() == Class::Disk,
            Menu::Archive => fault.class() == Class::Archive || is_loss(fault),
            Menu::Store => fault.class() == Class::Store || is_loss(fault),
            Menu::Clocks => fault.class() == Class::Clock || is_loss(fault),
            Menu::Production => {
                *fault == Fault::CutPower
                    || matches!(
                        fault.class(),
                        Class::Kill
                            | Class::Stop
                            | Class::Cut
                            | Class::Split
                            | Class::Degrade
                            | Class::Operator
                            | Class::Power
                    )
            }
            Menu::All => !fault.class().needs_setup(),
        };
        let copies = |fault| match fault {
            Fault::ClusterPowerLoss => vec![fault; POWER_LOSSES],
            _ => vec![fault],
        };
        all.filter(|item| is_possible(item) && is_included(item))
            .flat_map(copies)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_fault_is_on_a_menu_and_ring_needs_five_members() {
        let every = Menu::value_variants().iter();
        let some: Vec<Fault> = every.flat_map(|menu| menu.faults(5)).collect();
        let all = Fault::value_variants();
        assert!(all.iter().all(|fault| some.contains(fault)), "{some:?}");
        assert!(Menu::All.faults(5).contains(&Fault::Ring));
        assert!(!Menu::All.faults(3).contains(&Fault::Ring));
        let is_degrade = |fault: &Fault| fault.class() == Class::Degrade;
        assert!(!Menu::Members.faults(5).iter().any(is_degrade));
        assert!(Menu::Cuts.faults(3).iter().any(is_degrade));
        let is_prepared = |fault: &Fault| fault.class().needs_setup();
        assert!(!Menu::All.faults(5).iter().any(is_prepared));
    }
}
