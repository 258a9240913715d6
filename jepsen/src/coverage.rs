//! The minimum activity that a run needs to pass: every requested fault class, and enough writes.

use std::collections::BTreeSet;

use crate::nemesis::{Fault, Injection};

/// The minimum activity required for a run to pass.
#[derive(Clone, Debug, Default)]
pub struct Minimums {
    /// Injected faults.
    pub faults: usize,
    /// Acknowledged rows.
    pub rows: usize,
    /// Primary changes.
    pub changes: usize,
    /// Successful operations in each workload other than `set`.
    pub operations: usize,
    /// Faults that must occur.
    pub requested: Requested,
}

/// The faults requested on the command line.
#[derive(Clone, Debug, Default)]
pub enum Requested {
    /// No particular fault is required.
    #[default]
    Any,
    /// Every class in the menu must occur.
    Menu(Vec<Fault>),
    /// Every listed fault must occur.
    Named(Vec<Fault>),
}

impl Minimums {
    /// The minimums for a time-limited run.
    pub fn for_timed_run() -> Self {
        Self {
            faults: 3,
            rows: 1000,
            changes: 0,
            operations: 100,
            requested: Requested::Any,
        }
    }

    /// The minimums for a run of `rounds` faults: 500 rows per round and a primary change every
    /// third round.
    pub fn for_rounds(rounds: usize) -> Self {
        Self {
            faults: rounds,
            rows: 500 * rounds,
            changes: rounds / 3,
            operations: 50 * rounds,
            requested: Requested::Any,
        }
    }

    /// Lowers the row minimum for runs in which fewer `set` writers share the machine with other
    /// clients.
    pub fn with_other_workloads(mut self) -> Self {
        self.rows /= 5;
        self
    }
}

impl Requested {
    /// Lists the requested faults or classes that did not occur. If the run had fewer rounds than
    /// the menu has classes, it is enough that each round was of a different class.
    pub fn missing(&self, injections: &[Injection]) -> Vec<String> {
        let hit = || {
            injections
                .iter()
                .filter(|injection| injection.took_effect())
        };
        match self {
            Requested::Any => Vec::new(),
            Requested::Named(faults) => {
                let has_hit = |fault: &&Fault| hit().any(|injection| injection.fault == **fault);
                let missing = faults.iter().filter(|fault| !has_hit(fault));
                missing.map(|fault| format!("{fault:?}")).collect()
            }
            Requested::Menu(faults) => {
                let classes: BTreeSet<_> = faults.iter().map(|fault| fault.class()).collect();
                let seen: BTreeSet<_> = hit().map(|injection| injection.fault.class()).collect();
                let rounds = injections
                    .iter()
                    .filter(|injection| !injection.was_second)
                    .count();
                if seen.intersection(&classes).count() >= classes.len().min(rounds) {
                    return Vec::new();
                }
                let missing = classes.difference(&seen);
                missing.map(|class| format!("{class:?}")).collect()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn injection(fault: Fault, missed: Option<&str>) -> Injection {
        Injection {
            at: Duration::ZERO,
            fault,
            member: "m1".to_owned(),
            detail: None,
            was_primary: true,
            was_leader: false,
            was_held: false,
            was_second: false,
            missed: missed.map(str::to_owned),
            lasted: Duration::ZERO,
        }
    }

    #[test]
    fn ineffective_fault_does_not_count_as_coverage() {
        let requested = Requested::Named(vec![Fault::KillHost, Fault::Mute]);
        let hit = [
            injection(Fault::KillHost, None),
            injection(Fault::Mute, None),
        ];
        assert!(requested.missing(&hit).is_empty());
        let missed = [
            injection(Fault::KillHost, None),
            injection(Fault::Mute, Some("no packet")),
        ];
        assert_eq!(requested.missing(&missed), ["Mute"]);
    }

    #[test]
    fn menu_requires_each_class_once_enough_faults_ran() {
        let requested = Requested::Menu(vec![Fault::KillHost, Fault::KillGuard, Fault::Mute]);
        let kill = || injection(Fault::KillHost, None);
        assert!(requested.missing(&[kill()]).is_empty());
        assert_eq!(requested.missing(&[kill(), kill()]), ["Cut"]);
        assert!(
            requested
                .missing(&[kill(), injection(Fault::Mute, None)])
                .is_empty()
        );
    }
}
