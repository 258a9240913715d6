//! Injects and heals faults, one or two at a time.

mod archive;
mod clocks;
mod degrade;
mod disks;
mod fault;
mod kill;
mod operator;
mod partition;
mod pause;
mod queue;
mod rollback;
mod round;

use std::fmt;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::ValueEnum;
use cluster_tests::Cluster;

use crate::history::{Edn, Event, Kind, Process};

pub use fault::{Class, Fault, Menu};
pub use queue::FaultQueue;
pub use round::{Round, run_round};

/// The record of one injected and healed fault.
#[derive(Clone, Debug)]
pub struct Injection {
    /// The injection time, on the harness clock.
    pub at: Duration,
    /// The fault.
    pub fault: Fault,
    /// The name of the target member.
    pub member: String,
    /// Whether the target was the primary.
    pub was_primary: bool,
    /// Whether the target was the Raft leader.
    pub was_leader: bool,
    /// Whether the cluster was healthy beforehand and the fault was held until writes resumed.
    pub was_held: bool,
    /// Whether another fault was already active.
    pub was_second: bool,
    /// Why the fault had no effect, in which case it does not count.
    pub missed: Option<String>,
    /// The time until the fault was healed.
    pub lasted: Duration,
}

impl fmt::Display for Injection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let role = match (self.was_primary, self.was_leader) {
            (true, true) => "primary and leader",
            (true, false) => "primary",
            (false, true) => "leader, not primary",
            (false, false) => "not primary",
        };
        let held = if self.was_held { ", held" } else { "" };
        let second = if self.was_second { "and " } else { "" };
        write!(
            f,
            "{second}{:?} {} ({role}{held}) for {:?}",
            self.fault, self.member, self.lasted
        )?;
        match &self.missed {
            Some(reason) => write!(f, ", MISSED: {reason}"),
            None => Ok(()),
        }
    }
}

impl Injection {
    /// Whether the fault took effect.
    pub fn took_effect(&self) -> bool {
        self.missed.is_none()
    }

    /// The nemesis events for the start and end of the fault.
    pub fn events(&self) -> [Event; 2] {
        let name = self.fault.to_possible_value();
        let name = name.map_or_else(String::new, |value| value.get_name().to_owned());
        let event = |at: Duration, f: &str| Event {
            time: u64::try_from(at.as_nanos()).unwrap_or(u64::MAX),
            kind: Kind::Info,
            process: Process::Nemesis,
            f: f.to_owned(),
            value: Edn::Text(self.member.clone()),
            extra: vec![
                ("was-primary".to_owned(), Edn::Bool(self.was_primary)),
                ("was-leader".to_owned(), Edn::Bool(self.was_leader)),
                ("missed".to_owned(), Edn::Bool(!self.took_effect())),
            ],
        };
        [
            event(self.at, &name),
            event(self.at + self.lasted, &format!("undo-{name}")),
        ]
    }
}

/// Heals every fault. Disks are healed before processes, because a process blocked on a frozen disk
/// cannot be killed.
pub fn heal_all(cluster: &mut Cluster) -> Result<()> {
    cluster.open_repository()?;
    for member in &mut cluster.members {
        member.heal()?;
        disks::end(member)?;
        pause::end(member)?;
        clocks::end(member)?;
    }
    cluster.start_all()?;
    rollback::replace_lost(cluster)
}

fn begin(fault: Fault, cluster: &mut Cluster, target: usize, delay: Duration) -> Result<()> {
    match fault.class() {
        Class::Kill => kill::begin(fault, cluster, target, delay),
        Class::Stop => pause::begin(fault, &cluster.members[target]),
        Class::Cut | Class::Split => partition::begin(fault, cluster, target),
        Class::Degrade => degrade::begin(fault, cluster, target, delay),
        Class::ByHand => operator::by_hand(fault, cluster, target),
        Class::Operator => operator::run_ctl(fault, cluster, target, delay),
        Class::Copy => rollback::begin(fault, cluster, target),
        Class::Disk => disks::begin(fault, &mut cluster.members[target]),
        Class::Power => cluster.cut_power(),
        Class::Archive | Class::Store => archive::begin(fault, cluster),
        Class::Clock => clocks::begin(fault, &cluster.members[target], delay),
    }
}

/// Checks afterwards that a fault took effect: a partition must have dropped packets.
fn verify(fault: Fault, cluster: &Cluster, target: usize) -> Result<()> {
    if fault.is_cut() && cluster.members[target].dropped()? == 0 {
        return Err(anyhow::anyhow!("no packet was dropped")).context(format!("{fault:?}"));
    }
    Ok(())
}
