//! Faults, each with its repair, one at a time or two together.

mod archive;
mod clocks;
mod copies;
mod deck;
mod degrade;
mod disks;
mod fault;
mod kill;
mod partition;
mod pause;
mod people;
mod round;

use std::fmt;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::ValueEnum;
use cluster_tests::Cluster;

use crate::history::{Edn, Event, Kind, Process};

pub use deck::Deck;
pub use fault::{Class, Fault, Menu};
pub use round::{Round, strike};

/// One fault that was done and undone.
#[derive(Clone, Debug)]
pub struct Blow {
    /// When, on the harness's clock.
    pub at: Duration,
    /// What.
    pub fault: Fault,
    /// To whom.
    pub member: String,
    /// Whether it was the primary then.
    pub was_primary: bool,
    /// Whether it was Raft's leader then.
    pub was_leader: bool,
    /// The cluster was whole before, and the fault was not undone before rows came in again.
    pub was_held: bool,
    /// It was done while another was not yet undone.
    pub was_second: bool,
    /// Why it did not take place after all: then it does not count.
    pub missed: Option<String>,
    /// How long.
    pub lasted: Duration,
}

impl fmt::Display for Blow {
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
            Some(why) => write!(f, ", MISSED: {why}"),
            None => Ok(()),
        }
    }
}

impl Blow {
    /// It took place.
    pub fn has_hit(&self) -> bool {
        self.missed.is_none()
    }

    /// Its beginning and its end, as events of the nemesis.
    pub fn events(&self) -> [Event; 2] {
        let word = self.fault.to_possible_value();
        let word = word.map_or_else(String::new, |it| it.get_name().to_owned());
        let event = |at: Duration, f: &str| Event {
            time: u64::try_from(at.as_nanos()).unwrap_or(u64::MAX),
            kind: Kind::Info,
            process: Process::Nemesis,
            f: f.to_owned(),
            value: Edn::Text(self.member.clone()),
            more: vec![
                ("was-primary".to_owned(), Edn::Bool(self.was_primary)),
                ("was-leader".to_owned(), Edn::Bool(self.was_leader)),
                ("missed".to_owned(), Edn::Bool(!self.has_hit())),
            ],
        };
        [
            event(self.at, &word),
            event(self.at + self.lasted, &format!("undo-{word}")),
        ]
    }
}

/// Undoes whatever may still be broken. What writes to a disk that stands still cannot be killed: disks come first.
pub fn heal_all(cluster: &mut Cluster) -> Result<()> {
    cluster.open_repository()?;
    for member in &mut cluster.members {
        member.heal()?;
        disks::end(member)?;
        pause::end(member)?;
        clocks::end(member)?;
    }
    cluster.start_all()?;
    copies::replace_lost(cluster)
}

fn begin(fault: Fault, cluster: &mut Cluster, target: usize, moment: Duration) -> Result<()> {
    match fault.class() {
        Class::Kill => kill::begin(fault, cluster, target, moment),
        Class::Stop => pause::begin(fault, &cluster.members[target]),
        Class::Cut | Class::Split => partition::begin(fault, cluster, target),
        Class::Degrade => degrade::begin(fault, cluster, target, moment),
        Class::ByHand => people::by_hand(fault, cluster, target),
        Class::Operator => people::ask(fault, cluster, target, moment),
        Class::Copy => copies::begin(fault, cluster, target),
        Class::Disk => disks::begin(fault, &mut cluster.members[target]),
        Class::Power => cluster.cut_power(),
        Class::Archive | Class::Store => archive::begin(fault, cluster),
        Class::Clock => clocks::begin(fault, &cluster.members[target], moment),
    }
}

/// What shows only at the end: a cut that dropped no packet was none.
fn verify(fault: Fault, cluster: &Cluster, target: usize) -> Result<()> {
    if fault.is_cut() && cluster.members[target].dropped()? == 0 {
        return Err(anyhow::anyhow!("no packet was dropped")).context(format!("{fault:?}"));
    }
    Ok(())
}
