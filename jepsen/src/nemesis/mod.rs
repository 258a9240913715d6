//! Injects and heals faults, one or two at a time.

mod archive;
mod clocks;
mod degrade;
mod disks;
mod disturbance;
mod effect;
mod fault;
mod kill;
mod menu;
mod operator;
mod partition;
mod pause;
mod plan;
mod queue;
mod rollback;
mod round;
mod sequence;
mod volumes;

use std::fmt;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::ValueEnum;
use cluster_tests::Cluster;
use cluster_tests::faults::slowdown::Slowdown;
use rand::SeedableRng as _;
use rand::rngs::StdRng;

use crate::history::{Edn, Event, Kind, Process};

pub use fault::{Class, Fault};
pub use menu::Menu;
use queue::FaultQueue;
pub use round::Nemesis;

/// The record of one injected and healed fault.
#[derive(Clone, Debug)]
pub struct Injection {
    /// The injection time, on the harness clock.
    pub at: Duration,
    /// The fault.
    pub fault: Fault,
    /// The name of the target member.
    pub member: String,
    /// The variant of the fault, such as the volume.
    pub detail: Option<String>,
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
        let detail = self
            .detail
            .as_ref()
            .map_or(String::new(), |detail| format!(", {detail}"));
        write!(
            f,
            "{second}{:?} {} ({role}{held}{detail}) for {:.1?}",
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

/// What an injected fault leaves for the rest of its round. Dropping it ends its background work.
#[derive(Default)]
struct Active {
    /// The variant that was chosen.
    detail: Option<String>,
    /// The member that is replacing the primary.
    successor: Option<usize>,
    /// A word of an acknowledged settings change, which must survive the round.
    setting: Option<String>,
    slowdown: Option<Slowdown>,
    /// A session on the primary, which must survive the round.
    session: Option<tokio_postgres::Client>,
    /// When a disturbance stopped preventing writes.
    writes_due: Option<Duration>,
    /// A `clusterctl` that waits for its operation.
    command: Option<std::process::Child>,
}

impl Drop for Active {
    fn drop(&mut self) {
        if let Some(command) = &mut self.command {
            // It may have exited already.
            let _ = command.kill();
            let _ = command.wait();
        }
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

/// Injects a fault. The random `delay` also seeds the choice of its variant.
fn begin(fault: Fault, cluster: &mut Cluster, target: usize, delay: Duration) -> Result<Active> {
    let rng = &mut StdRng::seed_from_u64(delay.as_millis().try_into()?);
    match fault.class() {
        Class::Kill => kill::begin(fault, cluster, target, delay),
        Class::Stop => pause::begin(fault, &cluster.members[target]),
        Class::Cut | Class::OneWay | Class::Split => partition::begin(fault, cluster, target),
        Class::Degrade => degrade::begin(fault, cluster, target, delay),
        Class::ByHand => operator::by_hand(fault, cluster, target),
        Class::Operator => operator::run_ctl(fault, cluster, target, delay),
        Class::Copy => rollback::begin(fault, cluster, target),
        Class::Disk => disks::begin(fault, &mut cluster.members[target]),
        Class::Power => cluster.cut_power(),
        Class::Archive | Class::Store => archive::begin(fault, cluster),
        Class::Backlog => archive::build_backlog(fault, cluster, target),
        Class::Clock => clocks::begin(fault, &cluster.members[target], delay),
        Class::Loss => disks::lose_host(fault, cluster, target),
        Class::Disturbance => return disturbance::run(fault, cluster, target, rng),
        Class::Volume => return volumes::begin(fault, cluster, target, rng),
        Class::Operation => return sequence::operation(fault, cluster, target, rng),
        Class::Recovery => return sequence::recovery(fault, cluster, target, rng),
        Class::Impaired => return sequence::impair(fault, cluster, target, rng),
    }?;
    Ok(Active::default())
}

/// Checks afterwards that a fault took effect: a partition must have dropped packets.
fn verify(fault: Fault, cluster: &Cluster, target: usize) -> Result<()> {
    if fault.is_cut() && cluster.members[target].dropped()? == 0 {
        return Err(anyhow::anyhow!("no packet was dropped")).context(format!("{fault:?}"));
    }
    Ok(())
}
