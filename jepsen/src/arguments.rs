//! What a run is asked to do, and the command that says it.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Parser, ValueEnum};
use cluster_tests::production::Profile;
use cluster_tests::{Control, Wanted};

use crate::checker::Mode;
use crate::coverage::{Asked, Least};
use crate::nemesis::{Class, Fault, Menu};
use crate::workload::{Choice, Manner};

/// A host's disk. Unit: megabytes.
const DISK: u32 = 1500;

/// Chaos with writers and faults.
#[derive(Debug, Parser)]
#[command(name = "cargo xtask chaos")]
pub struct Arguments {
    /// Repeats a run.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// How long faults go on.
    #[arg(long, default_value_t = 60)]
    pub seconds: u64,
    /// Instead: how many faults; then enough rows and changes of the primary are demanded, too.
    #[arg(long, conflicts_with = "seconds")]
    pub rounds: Option<u32>,
    /// `fast`, `lan` or `wan`.
    #[arg(long, default_value = "lan")]
    pub preset: String,
    /// Durability mode of the cluster.
    #[arg(long, value_enum, default_value = "sync")]
    pub mode: Mode,
    /// Confirmations a commit needs.
    #[arg(long, default_value_t = 1)]
    pub k: u32,
    /// In mode `strict`: never fewer.
    #[arg(long, default_value_t = 1)]
    pub k_min: u32,
    /// Judge by what this mode promises instead of the cluster's own: shows that losses are found.
    #[arg(long, value_enum)]
    pub judge_as: Option<Mode>,
    /// Use the production-like fixture and its workload, varied by the seed.
    #[arg(long, conflicts_with_all = ["instead", "router"])]
    pub production: bool,
    /// PostgreSQL major version; by default the distribution's.
    #[arg(long)]
    pub major: Option<u32>,
    /// Members with PostgreSQL.
    #[arg(long, default_value_t = 3)]
    pub members: u8,
    /// Witnesses.
    #[arg(long, default_value_t = 0)]
    pub witnesses: u8,
    /// What clients do; the set's writers always write, alone they are more.
    #[arg(long, value_enum, default_value = "set")]
    pub workload: Choice,
    /// How long, while nothing is broken, an acknowledged write may be missing on a standby.
    #[arg(long, default_value_t = 5000)]
    pub stale_bound_ms: u64,
    /// Between the rows of a writer, and at least between other operations: several runs fit on a machine.
    #[arg(long, default_value_t = 5)]
    pub pause_ms: u64,
    /// Some clients come through HAProxy.
    #[arg(long)]
    pub router: bool,
    /// Where histories and verdicts go; by default below cargo's target folder.
    #[arg(long)]
    pub folder: Option<PathBuf>,
    /// Runs nothing: judges the histories of this folder again.
    #[arg(long)]
    pub check: Option<PathBuf>,
    /// Tries something else than us on the same hosts: what comes out clean, and what must not.
    #[arg(long = "control", value_enum)]
    pub instead: Option<Instead>,
    /// What to choose faults from.
    #[arg(
        long,
        value_enum,
        default_value = "all",
        default_value_if("production", "true", "production")
    )]
    pub menu: Menu,
    /// Only these faults.
    #[arg(long, value_enum)]
    pub fault: Vec<Fault>,
}

impl Arguments {
    /// How stale a standby may be.
    pub fn stale_bound(&self) -> Duration {
        Duration::from_millis(self.stale_bound_ms)
    }

    /// How clients work.
    pub fn manner(&self) -> Manner {
        Manner {
            seed: self.seed,
            pause: Duration::from_millis(self.pause_ms),
            has_router: self.router,
        }
    }

    /// What runs instead of us, if anything.
    pub fn control(&self) -> Option<Control> {
        self.instead.map(|instead| match (instead, self.mode) {
            (Instead::Plain, _) => Control::Plain,
            (Instead::Patroni, Mode::Async) => Control::Patroni,
            (Instead::Patroni, _) => Control::PatroniSync,
        })
    }

    /// The command that does the same again.
    pub fn repeat(&self) -> String {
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
            "cargo xtask chaos --seed {seed} {length} --preset {preset} --mode {} --k {k} --k-min {k_min} \
         --members {members} --witnesses {witnesses}",
            mode.word()
        );
        if *pause_ms != 5 {
            text.push_str(&format!(" --pause-ms {pause_ms}"));
        }
        if self.production {
            text.push_str(" --production");
        }
        if let Some(major) = self.major {
            text.push_str(&format!(" --major {major}"));
        }
        if self.router {
            text.push_str(" --router");
        }
        if self.workload != Choice::Set {
            text.push_str(&format!(" --workload {}", word(&self.workload)));
        }
        if let Some(instead) = &self.instead {
            text.push_str(&format!(" --control {}", word(instead)));
        }
        text.push_str(&format!(" --menu {}", word(&self.menu)));
        for fault in &self.fault {
            text.push_str(&format!(" --fault {}", word(fault)));
        }
        if let Some(mode) = self.judge_as {
            text.push_str(&format!(" --judge-as {}", mode.word()));
        }
        text
    }

    /// The cluster, with whatever the faults take.
    pub fn wanted(&self) -> Wanted {
        let mut wanted = Wanted::new("chaos")
            .preset(&self.preset)
            .members(self.members, self.witnesses)
            .mode(self.mode.word());
        wanted.major = self.major;
        match self.control() {
            Some(Control::Plain) => return wanted.members(1, 0).control(Control::Plain),
            Some(control) => return wanted.control(control),
            None => {}
        }
        for class in self.menu().iter().map(|fault| fault.class()) {
            wanted = match class {
                Class::Disk | Class::Power => wanted.host_disks(DISK),
                Class::Archive => wanted.repository_disk(),
                Class::Store => wanted.object_store(),
                Class::Clock => wanted.own_clocks(),
                _ => wanted,
            };
        }
        if self.production {
            wanted = wanted.production(Profile::from_seed(self.seed));
        }
        match self.mode {
            Mode::Async => wanted,
            Mode::Sync => wanted.setting(&format!("k = {}", self.k)),
            Mode::Strict => wanted
                .setting(&format!("k = {}", self.k))
                .setting(&format!("k_min = {}", self.k_min)),
        }
    }

    /// Faults to choose from.
    pub fn menu(&self) -> Vec<Fault> {
        if !self.fault.is_empty() {
            return self.fault.clone();
        }
        match self.instead {
            None => self.menu.faults(usize::from(self.members + self.witnesses)),
            Some(instead) => instead.faults(),
        }
    }

    /// What has to happen for the run to mean anything.
    pub fn least(&self) -> Least {
        let mut least = match self.rounds {
            Some(rounds) => Least::of_rounds(rounds as usize),
            None => Least::of_time(),
        };
        least.asked = match self.fault.is_empty() {
            true => Asked::Menu(self.menu()),
            false => Asked::Named(self.fault.clone()),
        };
        if self.instead.is_some() {
            least.changes = 0;
        }
        match self.workload {
            Choice::Set if !self.production => least,
            _ => least.with_others(),
        }
    }
}

/// What is tried instead of us.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Instead {
    /// One PostgreSQL that is started again after each loss.
    Plain,
    /// Patroni with etcd. In mode `async` it must be seen to lose rows and to have two primaries.
    Patroni,
}

impl Instead {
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
            Instead::Plain => plain.to_vec(),
            Instead::Patroni => [&managed[..], &plain[..]].concat(),
        }
    }
}

/// As it is written on the command line.
pub fn word(value: &impl ValueEnum) -> String {
    let possible = value.to_possible_value();
    possible.map_or_else(String::new, |value| value.get_name().to_owned())
}
