//! The menus that group faults.

use clap::ValueEnum;

use super::{Class, Fault};

/// Whole-cluster power losses in one pass through a menu; other faults occur once.
const POWER_LOSSES: usize = 4;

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
    /// Change the primary in every way while much WAL is unarchived, then verify a restore.
    Backlog,
    /// Skew daemon clocks and fail primaries.
    Clocks,
    /// Inject kills, freezes, partitions, planned operations and power loss, none of which may need
    /// an operator.
    Production,
    /// Slow down, fill and unmount volumes, slow down replay, and block connections in one direction.
    Impairments,
    /// Inject faults during operations, during recovery, and while a standby is impaired.
    Sequences,
    /// Lose the primary's host at random moments of bulk work.
    HostLosses,
    /// Combine impairments, sequences and host losses with kills, freezes, partitions, planned
    /// operations and disk faults.
    Extended,
    /// Disturb all members alike, which must cost neither the primary nor a session.
    Disturbances,
    /// Combine the faults that need no special setup: members, cuts, splits, people, copies and
    /// connections blocked in one direction.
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
            Menu::Backlog => fault.class() == Class::Backlog,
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
            Menu::Impairments => matches!(fault.class(), Class::Volume | Class::OneWay),
            Menu::Sequences => matches!(
                fault.class(),
                Class::Operation | Class::Recovery | Class::Impaired
            ),
            Menu::HostLosses => *fault == Fault::LoseHost,
            Menu::Extended => {
                fault.class().needs_volumes()
                    || fault.is_cut()
                    || matches!(
                        fault.class(),
                        Class::Kill | Class::Stop | Class::Operator | Class::Power
                    )
                    || matches!(fault, Fault::StopDisk | Fault::FailDisk | Fault::CutPower)
            }
            Menu::Disturbances => fault.class() == Class::Disturbance,
            Menu::All => !fault.class().needs_setup(),
        };
        let copies = |fault: Fault| match fault {
            // These faults have many variants.
            _ if self == Menu::Extended => {
                vec![fault; 1 + usize::from(fault.class().needs_volumes())]
            }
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
