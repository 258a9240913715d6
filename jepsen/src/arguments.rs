//! Command-line arguments, and the command that reproduces a run.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Parser, Subcommand, ValueEnum};
use cluster_tests::production::Profile;
use cluster_tests::{Baseline, ClusterBuilder};

use crate::archive::Archiver;
use crate::checker::Mode;
use crate::coverage::{Minimums, Requested};
use crate::nemesis::{Class, Fault, Menu};
use crate::workload::{WorkloadKind, WorkloadOptions};
use crate::{hosts, sites};

/// Size of each host's disk, in megabytes.
const DISK_SIZE_MB: u32 = 1500;
/// The time for electing a leader, sealing, promoting and reconnecting.
const GRACE_SECONDS: u64 = 5;

/// A default value for the menus that run under bulk work.
fn for_bulk_menus(value: &'static str) -> [(&'static str, &'static str, &'static str); 4] {
    ["impairments", "sequences", "host-losses", "extended"].map(|menu| ("menu", menu, value))
}

/// Inject random faults into a cluster under load and check the results.
#[derive(Debug, Parser)]
#[command(name = "cargo xtask chaos", args_conflicts_with_subcommands = true)]
pub struct Arguments {
    /// A campaign to run instead of the faults within one cluster.
    #[command(subcommand)]
    pub campaign: Option<Campaign>,
    /// Set the random seed; the same seed repeats a run.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Inject faults for this many seconds.
    #[arg(long, default_value_t = 60)]
    pub seconds: u64,
    /// Inject this many faults instead, and require a matching number of rows and primary changes.
    #[arg(long, conflicts_with = "seconds")]
    pub rounds: Option<u32>,
    /// Set the timing preset: `fast`, `lan` or `wan`.
    #[arg(long, default_value = "lan")]
    pub preset: String,
    /// Set the cluster's durability mode.
    #[arg(long, value_enum, default_value = "sync")]
    pub mode: Mode,
    /// Set the number of standbys that must acknowledge a commit (default: the cluster chooses).
    #[arg(long)]
    pub k: Option<u32>,
    /// Spread the members that run PostgreSQL over this many zones.
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..))]
    pub zones: Option<u8>,
    /// Set the minimum number of synchronous standbys in `strict` mode.
    #[arg(long, default_value_t = 1)]
    pub k_min: u32,
    /// Check the guarantees of this mode instead of the cluster's own, to show that data loss is
    /// detected.
    #[arg(long, value_enum)]
    pub judge_as: Option<Mode>,
    /// Use the production-like fixture and its workload, varied by the seed.
    #[arg(long, conflicts_with_all = ["instead", "router"])]
    pub production: bool,
    /// Select the PostgreSQL major version (default: the distribution's).
    #[arg(long)]
    pub major: Option<u32>,
    /// Set the number of members that run PostgreSQL.
    #[arg(long, default_value_t = 3)]
    pub members: u8,
    /// Set the number of witnesses.
    #[arg(long, default_value_t = 0)]
    pub witnesses: u8,
    /// Select the workload. The `set` writers always run, and there are more of them when they run
    /// alone.
    #[arg(long, value_enum, default_value = "set", default_value_ifs = for_bulk_menus("bulk"))]
    pub workload: WorkloadKind,
    /// Limit how long a standby may lack an acknowledged write while no fault is active.
    #[arg(long, default_value_t = 5000)]
    pub stale_bound_ms: u64,
    /// Pause this long between a writer's rows, and at least this long between other operations, to
    /// reduce CPU load.
    #[arg(long, default_value_t = 5, default_value_ifs = for_bulk_menus("25"))]
    pub pause_ms: u64,
    /// Allow an outage this many seconds in addition to the lease and the candidate's replay.
    #[arg(long, default_value_t = GRACE_SECONDS)]
    pub grace_seconds: u64,
    /// Select the archiver of the menu `backlog`.
    #[arg(long, value_enum, default_value = "repository")]
    pub archiver: Archiver,
    /// Connect some clients through HAProxy.
    #[arg(long)]
    pub router: bool,
    /// Write histories and verdicts to this directory (default: under cargo's target directory).
    #[arg(long)]
    pub folder: Option<PathBuf>,
    /// Recheck the histories in this directory without starting a cluster.
    #[arg(long)]
    pub check: Option<PathBuf>,
    /// Test a control system with known results instead of Matriarch.
    #[arg(long = "control", value_enum)]
    pub instead: Option<ControlSystem>,
    /// Select the set of faults to choose from.
    #[arg(
        long,
        value_enum,
        default_value = "all",
        default_value_if("production", "true", "production")
    )]
    pub menu: Menu,
    /// Inject only these faults.
    #[arg(long, value_enum)]
    pub fault: Vec<Fault>,
}

/// A campaign with its own arguments.
#[derive(Debug, Subcommand)]
pub enum Campaign {
    /// Run rounds of site switchovers, disasters or quorum recoveries.
    Sites(sites::Options),
    /// Inject host faults, and compare `status` and the health checks with what clients get.
    Hosts(hosts::Options),
}

impl Arguments {
    /// Rejects faults that the cluster's hosts do not support.
    pub fn validate(&self) -> anyhow::Result<()> {
        let needs_volumes = self
            .menu()
            .iter()
            .any(|fault| fault.class().needs_volumes());
        anyhow::ensure!(
            !needs_volumes || self.has_volumes(),
            "these faults need separate volumes, which rule out --production, --control and old-data"
        );
        anyhow::ensure!(
            self.preset != "fast" || !self.has_disturbances(),
            "disturbances last longer than the preset `fast` waits; use `lan` or `wan`"
        );
        Ok(())
    }

    fn has_disturbances(&self) -> bool {
        let menu = self.menu();
        menu.iter().any(|fault| fault.class() == Class::Disturbance)
    }

    /// Whether the hosts have separate volumes. `old-data` copies only the data directory.
    fn has_volumes(&self) -> bool {
        let menu = self.menu();
        let is_wanted = self.workload == WorkloadKind::Bulk
            || menu.iter().any(|fault| fault.class().needs_volumes());
        is_wanted && !self.production && self.instead.is_none() && !menu.contains(&Fault::OldData)
    }

    /// The documented lease duration of the preset.
    pub fn lease(&self) -> Duration {
        Duration::from_millis(match self.preset.as_str() {
            "fast" => 1250,
            "wan" => 12_000,
            _ => 3000,
        })
    }

    /// The maximum staleness allowed on a standby.
    pub fn stale_bound(&self) -> Duration {
        Duration::from_millis(self.stale_bound_ms)
    }

    /// The options shared by all workloads.
    pub fn workload_options(&self) -> WorkloadOptions {
        WorkloadOptions {
            seed: self.seed,
            pause: Duration::from_millis(self.pause_ms),
            has_router: self.router,
        }
    }

    /// The control system that replaces Matriarch, if any.
    pub fn control(&self) -> Option<Baseline> {
        self.instead.map(|instead| match (instead, self.mode) {
            (ControlSystem::Plain, _) => Baseline::Plain,
            (ControlSystem::Patroni, Mode::Async) => Baseline::Patroni,
            (ControlSystem::Patroni, _) => Baseline::PatroniSync,
        })
    }

    /// The command line that reproduces this run.
    pub fn repeat_command(&self) -> String {
        let Arguments {
            seed,
            seconds,
            preset,
            mode,
            k,
            k_min,
            members,
            witnesses,
            pause_ms,
            ..
        } = self;
        let length = match self.rounds {
            Some(rounds) => format!("--rounds {rounds}"),
            None => format!("--seconds {seconds}"),
        };
        let mut text = format!(
            "cargo xtask chaos --seed {seed} {length} --preset {preset} --mode {} --k-min {k_min} \
         --members {members} --witnesses {witnesses}",
            mode.as_str()
        );
        text.push_str(&format!(
            " --pause-ms {pause_ms} --workload {}",
            cli_name(&self.workload)
        ));
        if let Some(k) = k {
            text.push_str(&format!(" --k {k}"));
        }
        if let Some(zones) = self.zones {
            text.push_str(&format!(" --zones {zones}"));
        }
        if self.grace_seconds != GRACE_SECONDS {
            text.push_str(&format!(" --grace-seconds {}", self.grace_seconds));
        }
        if self.production {
            text.push_str(" --production");
        }
        if let Some(major) = self.major {
            text.push_str(&format!(" --major {major}"));
        }
        if self.archiver != Archiver::Repository {
            text.push_str(&format!(" --archiver {}", cli_name(&self.archiver)));
        }
        if self.router {
            text.push_str(" --router");
        }
        if let Some(instead) = &self.instead {
            text.push_str(&format!(" --control {}", cli_name(instead)));
        }
        text.push_str(&format!(" --menu {}", cli_name(&self.menu)));
        for fault in &self.fault {
            text.push_str(&format!(" --fault {}", cli_name(fault)));
        }
        if let Some(mode) = self.judge_as {
            text.push_str(&format!(" --judge-as {}", mode.as_str()));
        }
        text
    }

    /// The cluster to start, with the facilities that the selected faults need.
    pub fn cluster_spec(&self) -> ClusterBuilder {
        let mut spec = ClusterBuilder::new("chaos")
            .preset(&self.preset)
            .members(self.members, self.witnesses)
            .mode(self.mode.as_str());
        spec.major = self.major;
        match self.control() {
            Some(Baseline::Plain) => return spec.members(1, 0).baseline(Baseline::Plain),
            Some(control) => return spec.baseline(control),
            None => {}
        }
        for class in self.menu().iter().map(|fault| fault.class()) {
            spec = match class {
                Class::Disk | Class::Power => spec.host_disks(DISK_SIZE_MB),
                Class::Archive => spec.repository_disk(),
                Class::Backlog => self.archiver.add_to(spec),
                Class::Store => spec.object_store(),
                Class::Clock => spec.fake_clocks(),
                Class::Disturbance => spec.host_names(),
                _ => spec,
            };
        }
        if self
            .menu()
            .iter()
            .any(|fault| matches!(fault, Fault::DuringBackup | Fault::DuringRebuild))
        {
            spec = spec.repository();
        }
        if self.has_volumes() {
            spec = spec.volumes();
        }
        if self.production {
            spec = spec.production(Profile::from_seed(self.seed));
        }
        if let Some(zones) = self.zones {
            for index in 0..self.members {
                spec = spec.setting(&format!(
                    "zones.m{} = \"z{}\"",
                    index + 1,
                    index % zones + 1
                ));
            }
        }
        if let Some(k) = self.k.filter(|_| self.mode != Mode::Async) {
            spec = spec.setting(&format!("k = {k}"));
        }
        match self.mode {
            Mode::Async | Mode::Sync => spec,
            Mode::Strict => spec.setting(&format!("k_min = {}", self.k_min)),
        }
    }

    /// The least number of standbys that acknowledge a commit in a healthy cluster. By default, five
    /// members must survive the loss of any two.
    pub fn sync_standbys(&self) -> u32 {
        self.k.unwrap_or(if self.members >= 5 { 2 } else { 1 })
    }

    /// The faults to choose from.
    pub fn menu(&self) -> Vec<Fault> {
        if !self.fault.is_empty() {
            return self.fault.clone();
        }
        match self.instead {
            None => self.menu.faults(usize::from(self.members + self.witnesses)),
            Some(instead) => instead.faults(),
        }
    }

    /// The minimum activity required for the run to pass.
    pub fn minimums(&self) -> Minimums {
        let mut minimums = match self.rounds {
            Some(rounds) => Minimums::for_rounds(rounds as usize),
            None => Minimums::for_timed_run(),
        };
        minimums.requested = if self.fault.is_empty() {
            Requested::Menu(self.menu())
        } else {
            Requested::Named(self.fault.clone())
        };
        // Disturbances and most impairments must not change the primary.
        if self.instead.is_some()
            || self.has_disturbances()
            || matches!(self.menu, Menu::Impairments | Menu::Extended)
        {
            minimums.changes = 0;
        }
        match self.workload {
            WorkloadKind::Set if !self.production => minimums,
            WorkloadKind::Bulk => Minimums {
                operations: minimums.faults,
                ..minimums.with_other_workloads()
            },
            _ => minimums.with_other_workloads(),
        }
    }
}

/// A system tested instead of Matriarch, to validate the suite itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum ControlSystem {
    /// A single PostgreSQL server, restarted after each fault.
    Plain,
    /// Patroni with etcd. In `async` mode the run must detect lost rows and split-brain.
    Patroni,
}

impl ControlSystem {
    fn faults(self) -> Vec<Fault> {
        let plain = [
            Fault::KillPostgres,
            Fault::KillHost,
            Fault::FreezePostgres,
            Fault::FreezeHost,
            Fault::CutAll,
        ];
        let managed = [Fault::KillDaemon, Fault::PauseDaemon, Fault::Isolate];
        match self {
            ControlSystem::Plain => plain.to_vec(),
            ControlSystem::Patroni => [&managed[..], &plain[..]].concat(),
        }
    }
}

/// The value's name on the command line.
pub fn cli_name(value: &impl ValueEnum) -> String {
    let possible = value.to_possible_value();
    possible.map_or_else(String::new, |value| value.get_name().to_owned())
}
