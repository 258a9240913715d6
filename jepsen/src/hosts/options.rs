//! The arguments of the host campaign, and the rounds that they select.

use std::path::PathBuf;

use clap::{Args, ValueEnum};
use cluster_tests::faults::host_fault::HostFault;

use crate::arguments::cli_name;

/// The members that a fault strikes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Target {
    /// The primary.
    Primary,
    /// One standby.
    Standby,
    /// All members at once.
    All,
}

/// Arguments of `hosts`.
#[derive(Debug, Args)]
pub struct Options {
    /// Set the random seed, which orders the rounds and selects the standby.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Inject only these faults; comma-separated.
    #[arg(long, value_enum, value_delimiter = ',')]
    pub fault: Vec<HostFault>,
    /// Strike only these members; comma-separated.
    #[arg(long, value_enum, value_delimiter = ',')]
    pub target: Vec<Target>,
    /// Repeat the table until this many seconds have passed. It always runs once.
    #[arg(long, default_value_t = 0)]
    pub seconds: u64,
    /// Set the number of standbys that must acknowledge a commit. With 2, both pass `/sync`.
    #[arg(long, default_value_t = 1)]
    pub k: u32,
    /// Write histories and verdicts to this directory (default: under cargo's target directory).
    #[arg(long)]
    pub folder: Option<PathBuf>,
}

impl Options {
    /// Every selected fault with every selected target.
    pub fn table(&self) -> Vec<(HostFault, Target)> {
        let targets = or_all(&self.target);
        let rounds = |fault| targets.iter().map(move |target| (fault, *target));
        or_all(&self.fault)
            .iter()
            .copied()
            .flat_map(rounds)
            .collect()
    }

    /// The command line that reproduces this run.
    pub fn repeat_command(&self) -> String {
        let Self {
            seed, seconds, k, ..
        } = self;
        let mut text = format!("cargo xtask chaos hosts --seed {seed} --seconds {seconds} --k {k}");
        for fault in &self.fault {
            text.push_str(&format!(" --fault {}", cli_name(fault)));
        }
        for target in &self.target {
            text.push_str(&format!(" --target {}", cli_name(target)));
        }
        text
    }
}

fn or_all<T: ValueEnum>(selected: &[T]) -> &[T] {
    match selected {
        [] => T::value_variants(),
        _ => selected,
    }
}
