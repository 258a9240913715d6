//! What the faults of a round justify: the checkers' model of each fault.

use cluster_tests::Cluster;

use super::{Class, Fault, partition};
use crate::checker::availability::Condition;

/// The combined effect of a round's faults.
pub struct Effects {
    /// The condition of each member.
    pub members: Vec<Condition>,
    /// Whether a fault justifies a restart or a change of the primary.
    pub disturbs_primary: bool,
    /// Whether the primary's writes may wait or fail, as on a single server.
    pub is_storage_bound: bool,
    /// Whether a fault shows only when a probe times out, while the lease is still renewed.
    pub needs_probe: bool,
}

impl Effects {
    /// A cluster without faults.
    pub fn none(cluster: &Cluster) -> Self {
        let condition = |is_witness| {
            if is_witness {
                Condition::VoteOnly
            } else {
                Condition::Working
            }
        };
        Self {
            members: cluster
                .members
                .iter()
                .map(|member| condition(member.is_witness))
                .collect(),
            disturbs_primary: false,
            is_storage_bound: false,
            needs_probe: false,
        }
    }

    /// Adds a fault on `target`.
    pub fn add(&mut self, fault: Fault, target: usize, primary: Option<usize>) {
        let count = self.members.len();
        if fault == Fault::FillAllVolumes || fault == Fault::SlowVolumes && primary == Some(target)
        {
            self.is_storage_bound = true;
            return;
        }
        let affected = match fault.class() {
            Class::Archive | Class::Backlog | Class::Store | Class::Disturbance => Vec::new(),
            Class::Split => partition::outside_majority(fault, count, target),
            _ => vec![target],
        };
        let condition = condition(fault);
        for member in affected {
            self.members[member] = self.members[member].max(condition);
            if primary == Some(member) {
                self.disturbs_primary = true;
                self.needs_probe |= condition == Condition::VoteOnly
                    || fault.class() == Class::Disk && fault != Fault::CutPower;
            }
        }
        self.disturbs_primary |= match fault {
            Fault::CutPair | Fault::DeafenOne => primary == Some((target + 1) % count),
            Fault::Bridge | Fault::Settings | Fault::DuringSwitchover => true,
            _ => matches!(fault.class(), Class::Power | Class::Clock),
        };
    }
}

/// The condition of the target while the fault persists.
fn condition(fault: Fault) -> Condition {
    match fault {
        Fault::KillHost
        | Fault::KillDaemon
        | Fault::KillGuard
        | Fault::PauseDaemon
        | Fault::FreezeHost
        | Fault::WithoutDaemon
        | Fault::WithoutHost => Condition::Down,
        Fault::SlowReplay
        | Fault::WithSlowReplay
        | Fault::DuringReinit
        | Fault::DuringRebuild
        | Fault::DuringRewind
        | Fault::Reinit
        | Fault::PromoteByHand => Condition::Lagging,
        _ => match fault.class() {
            Class::Kill
            | Class::ByHand
            | Class::Operator
            | Class::Power
            | Class::Archive
            | Class::Backlog
            | Class::Store
            | Class::Operation
            | Class::Recovery
            | Class::Disturbance => Condition::Working,
            Class::Stop | Class::Volume | Class::Impaired => Condition::VoteOnly,
            Class::Cut
            | Class::OneWay
            | Class::Split
            | Class::Degrade
            | Class::Copy
            | Class::Disk
            | Class::Clock
            | Class::Loss => Condition::Down,
        },
    }
}

/// Whether the fault damages the target's data directory or asks for a new one.
pub fn discards_copy(fault: Fault) -> bool {
    fault.class() == Class::Copy
        || matches!(
            fault,
            Fault::Reinit
                | Fault::DuringReinit
                | Fault::DuringRebuild
                | Fault::PromoteByHand
                | Fault::BacklogAndClone
        )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn disturbs_primary(fault: Fault, target: usize) -> bool {
        let mut effects = Effects {
            members: vec![Condition::Working; 3],
            disturbs_primary: false,
            is_storage_bound: false,
            needs_probe: false,
        };
        effects.add(fault, target, Some(0));
        effects.disturbs_primary
    }

    #[test]
    fn only_a_fault_of_the_primary_alone_justifies_a_failover() {
        for fault in [
            Fault::KillHost,
            Fault::CloseInbound,
            Fault::FillVolume,
            Fault::SplitMinority,
        ] {
            assert!(
                disturbs_primary(fault, 0) && !disturbs_primary(fault, 1),
                "{fault:?}"
            );
        }
        for fault in [
            Fault::SlowVolumes,
            Fault::FillAllVolumes,
            Fault::StopArchive,
            Fault::SplitMajority,
        ] {
            assert!(!disturbs_primary(fault, 0), "{fault:?}");
        }
    }
}
