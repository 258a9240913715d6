//! The arguments of a site campaign.

use std::fmt;

use clap::{Args, ValueEnum};

/// The operation that each round performs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Kind {
    /// Run `clusterctl site switchover` during a fault.
    Switchover,
    /// Cut the power of the active site, hand off to the other, and rejoin the lost one.
    Disaster,
    /// Lose two of three members, run `clusterctl recover`, and add the lost hosts again.
    Recovery,
}

/// The fault that accompanies a round's operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Fault {
    /// Leave the network intact.
    None,
    /// Drop all traffic between the sites.
    Cut,
    /// Drop the traffic from the active site to the passive one.
    CutToPassive,
    /// Drop the traffic from the passive site to the active one.
    CutToActive,
    /// Drop only the replication traffic.
    Stall,
    /// Cut the link for longer than a site waits for an answer.
    LongCut,
    /// Stall replication from before the switchover until it has ended.
    HeldStall,
    /// Kill a daemon of the active site, and restart it.
    KillActive,
    /// Kill a daemon of the passive site, and restart it.
    KillPassive,
}

/// Arguments of `sites`.
#[derive(Debug, Args)]
pub struct Options {
    /// Select the operation.
    #[arg(value_enum)]
    pub kind: Kind,
    /// Continue until this many operations have completed.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..10_000))]
    pub rounds: u32,
    /// Set the random seed, which selects the faults and their timing.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Inject only these faults, in this order; comma-separated.
    #[arg(long, value_enum, value_delimiter = ',')]
    pub fault: Vec<Fault>,
    /// Set the number of members of each site. A recovery always uses three.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..6))]
    pub members: u8,
}

impl Kind {
    /// The faults that apply to this operation.
    pub fn menu(self) -> &'static [Fault] {
        match self {
            Kind::Switchover => &[
                Fault::Cut,
                Fault::CutToPassive,
                Fault::CutToActive,
                Fault::Stall,
                Fault::LongCut,
                Fault::HeldStall,
                Fault::KillActive,
                Fault::KillPassive,
            ],
            Kind::Disaster => &[Fault::None, Fault::Cut, Fault::CutToPassive, Fault::Stall],
            Kind::Recovery => &[Fault::None, Fault::Stall],
        }
    }
}

impl Options {
    /// The command line that reproduces this run.
    pub fn repeat_command(&self) -> String {
        let mut text = format!(
            "cargo xtask chaos sites {} --seed {} --rounds {} --members {}",
            self.kind, self.seed, self.rounds, self.members
        );
        for fault in &self.fault {
            text.push_str(&format!(" --fault {fault}"));
        }
        text
    }
}

fn write_name(value: &impl ValueEnum, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    f.write_str(value.to_possible_value().ok_or(fmt::Error)?.get_name())
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_name(self, f)
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_name(self, f)
    }
}
