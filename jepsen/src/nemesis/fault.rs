//! What can be done to a cluster, in classes, and the menus to choose from.

use clap::ValueEnum;

/// Whole-cluster power losses in one pass through a menu; other faults occur once.
const POWER_LOSSES: usize = 4;

/// What can be done to a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Fault {
    /// Every process of the host.
    KillHost,
    /// SIGKILL to clusterd.
    KillDaemon,
    /// SIGKILL to the guard.
    KillGuard,
    /// SIGKILL to the postmaster.
    KillPostgres,
    /// SIGKILL to the process that replays WAL.
    KillStartup,
    /// SIGKILL to the receiver of WAL; on a primary, to one sender.
    KillReplication,
    /// SIGKILL to the checkpointer.
    KillCheckpointer,
    /// SIGKILL to the postmaster, and while the primary is being replaced to the daemon that leads Raft; that one
    /// is started again at once.
    KillLeaderInFailover,
    /// SIGSTOP to clusterd, for a while.
    PauseDaemon,
    /// SIGSTOP to the guard.
    PauseGuard,
    /// SIGSTOP to every process of PostgreSQL.
    FreezePostgres,
    /// SIGSTOP to the postmaster alone: sessions go on, and nobody is let in.
    FreezePostmaster,
    /// SIGSTOP to the process that replays WAL.
    FreezeStartup,
    /// SIGSTOP to the receiver of WAL; on a primary, to one sender.
    FreezeReplication,
    /// SIGSTOP to the checkpointer.
    FreezeCheckpointer,
    /// The whole host stands still for a while.
    FreezeHost,
    /// No member hears it and it hears none; clients still reach it.
    Isolate,
    /// Nobody reaches it, clients neither.
    CutAll,
    /// It hears the others, they do not hear it.
    Mute,
    /// They hear it, it does not hear them.
    Deafen,
    /// One other member does not hear it any more; all else goes on.
    DeafenOne,
    /// It and one other member do not hear each other; the others hear both.
    CutPair,
    /// Only the members' own port is cut; replication and clients go on.
    CutPeerPort,
    /// Only PostgreSQL's port is cut, between members: a primary loses its standbys and nothing else.
    CutReplication,
    /// Its open connections to other members hear nothing more, and nobody is told; new ones work.
    HalfOpen,
    /// It is isolated and reached again, over and over.
    Flap,
    /// Two groups that do not hear each other; it is in the smaller one.
    SplitMinority,
    /// The same, and it is in the larger one.
    SplitMajority,
    /// Two groups that do not hear each other, and one member that hears both.
    Bridge,
    /// Each member hears its two neighbours only. Needs five.
    Ring,
    /// Every standby's PostgreSQL stands still, and at some moment of what follows the primary is isolated.
    DegradeThenIsolate,
    /// The same, and the primary's host is killed.
    DegradeThenKill,
    /// The same, and the primary's host stands still.
    DegradeThenFreeze,
    /// The postmaster is killed, and somebody starts the server with `pg_ctl start`.
    StartByHand,
    /// Somebody promotes a standby with `pg_ctl promote`.
    PromoteByHand,
    /// Somebody tells a primary with ALTER SYSTEM to wait for nobody.
    OverrideRule,
    /// Somebody tells a standby with ALTER SYSTEM to follow nobody.
    OverrideSource,
    /// An operator moves the primary.
    Switchover,
    /// An operator restarts a PostgreSQL.
    Restart,
    /// An operator has a standby cloned anew.
    Reinit,
    /// An operator changes settings, one after the other, good ones and bad ones.
    Settings,
    /// Its data directory is put back to what it was a moment ago.
    OldData,
    /// Its part of Raft's log is; an operator replaces the member.
    OldRaft,
    /// Its host is replaced by an empty one; an operator replaces the member.
    WipeDisk,
    /// Its disk is filled to the last byte.
    FillDisk,
    /// Its disk takes no write, and whoever tries waits.
    StopDisk,
    /// Its disk takes writes only now and then.
    SlowDisk,
    /// Its disk answers with errors.
    FailDisk,
    /// Its power is cut: whatever was not flushed is gone.
    CutPower,
    /// The power of all hosts is cut at once.
    ClusterPowerLoss,
    /// The repository refuses every member.
    CloseArchive,
    /// The repository takes no write, and whoever tries waits.
    StopArchive,
    /// The object store lets nobody in.
    RefuseStore,
    /// It answers that it is overloaded.
    FailStore,
    /// Connections to it break in the middle of what is sent.
    BreakStore,
    /// It takes everything and says nothing.
    SilenceStore,
    /// It says that it has stored everything, and has nothing.
    LyingStore,
    /// The wall clock of its daemon is an hour off.
    StepClock,
    /// All clocks of its daemon jump ahead.
    JumpClock,
    /// They run 5 % too fast.
    FastClock,
    /// They run 5 % too slow.
    SlowClock,
    /// They stand still.
    HaltClock,
}

/// Faults of one kind. Each that is on a menu has to occur.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Class {
    /// Processes killed.
    Kill,
    /// Processes that stand still.
    Stop,
    /// One member's network.
    Cut,
    /// Groups of members that do not hear each other.
    Split,
    /// Standbys first, then the primary.
    Degrade,
    /// What somebody does behind the daemon's back.
    ByHand,
    /// What an operator asks for.
    Operator,
    /// Members that have forgotten something.
    Copy,
    /// Disks.
    Disk,
    /// Power loss of the whole cluster.
    Power,
    /// The repository.
    Archive,
    /// The repository in an object store.
    Store,
    /// Clocks.
    Clock,
}

/// Whom a fault can be done to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Aim {
    /// Any member.
    Anybody,
    /// Only the primary.
    Primary,
    /// Only a standby.
    Standby,
    /// Any member with PostgreSQL.
    Database,
}

impl Class {
    /// Its faults take hosts that are made for them.
    pub fn is_prepared(self) -> bool {
        matches!(
            self,
            Class::Disk | Class::Power | Class::Archive | Class::Store | Class::Clock
        )
    }
}

impl Fault {
    /// What kind it is of.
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

    /// Whom it can be done to.
    pub fn aim(self) -> Aim {
        match self {
            Fault::DegradeThenIsolate
            | Fault::DegradeThenKill
            | Fault::DegradeThenFreeze
            | Fault::KillLeaderInFailover
            | Fault::OverrideRule
            | Fault::Switchover => Aim::Primary,
            Fault::KillStartup
            | Fault::FreezeStartup
            | Fault::PromoteByHand
            | Fault::OverrideSource
            | Fault::Reinit => Aim::Standby,
            Fault::OldData | Fault::OldRaft | Fault::WipeDisk => Aim::Database,
            _ => Aim::Anybody,
        }
    }

    /// A single loss: writes must go on without anybody's help while it lasts.
    pub fn is_single_loss(self) -> bool {
        !matches!(self.class(), Class::Split | Class::Degrade | Class::Power) && self != Fault::Flap
    }

    /// Nothing else is broken with it, and the cluster is whole before: a disk that is lost for good while nobody
    /// else has its rows, or a primary that was told to wait for nobody and is then lost, loses what it must.
    pub fn is_alone(self) -> bool {
        self.class() == Class::Copy || self == Fault::OverrideRule
    }

    /// It is a network that is cut, all the time.
    pub fn is_cut(self) -> bool {
        matches!(self.class(), Class::Cut | Class::Split)
    }
}

/// Faults that are chosen from together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Menu {
    /// Kill, freeze and partition of any one member.
    Members,
    /// A primary without its standbys, without everybody, and at every moment of a degrade.
    Cuts,
    /// Groups that do not hear each other, and networks that come and go.
    Splits,
    /// What people do: planned moves, and what they do by hand.
    People,
    /// Members whose data, whose log, or all they had is older than it was, or gone.
    Copies,
    /// Disks that are full, slow, stuck or broken, and power cuts. Each host has a disk of its own.
    Disks,
    /// A repository that cannot be written to, and lost primaries. What is in it is judged at the end.
    Archive,
    /// The same in an object store that is away, overloaded, silent, lies, or is reached over a line that breaks.
    Store,
    /// Daemons with wrong clocks, and lost primaries.
    Clocks,
    /// Kills, freezes, partitions, planned operations and power loss: none of them may need an operator.
    Production,
    /// All that take no preparation: not the last five.
    All,
}

impl Menu {
    /// Its faults, in a cluster of so many members.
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
        let is_on_it = |fault: &Fault| match self {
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
            Menu::All => !fault.class().is_prepared(),
        };
        let copies = |fault| match fault {
            Fault::ClusterPowerLoss => vec![fault; POWER_LOSSES],
            _ => vec![fault],
        };
        all.filter(|it| is_possible(it) && is_on_it(it))
            .flat_map(copies)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_fault_is_on_a_menu_and_a_ring_takes_five() {
        let every = Menu::value_variants().iter();
        let some: Vec<Fault> = every.flat_map(|menu| menu.faults(5)).collect();
        let all = Fault::value_variants();
        assert!(all.iter().all(|fault| some.contains(fault)), "{some:?}");
        assert!(Menu::All.faults(5).contains(&Fault::Ring));
        assert!(!Menu::All.faults(3).contains(&Fault::Ring));
        let is_degrade = |fault: &Fault| fault.class() == Class::Degrade;
        assert!(!Menu::Members.faults(5).iter().any(is_degrade));
        assert!(Menu::Cuts.faults(3).iter().any(is_degrade));
        let is_prepared = |fault: &Fault| fault.class().is_prepared();
        assert!(!Menu::All.faults(5).iter().any(is_prepared));
    }
}
