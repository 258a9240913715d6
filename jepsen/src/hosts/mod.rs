//! The host campaign: each host fault strikes the primary, a standby and all members, while the
//! oracle compares the verdict with what clients get.
//!
//! A failed round does not end the run. A cluster that does not recover is replaced.

mod options;
mod round;

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result};
use cluster_tests::clients::writer::clock;
use cluster_tests::programs::target_folder;
use cluster_tests::{Cluster, ClusterBuilder};
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use serde::Serialize;
use serde_json::json;

pub use options::Options;

use crate::arguments::cli_name;
use crate::history::Folder;
use crate::observer::{Incidents, Probes};
use crate::results;
use round::Round;

/// The totals of a run, under the names that `cargo xtask campaign` reads.
#[derive(Default, Serialize)]
struct Figures {
    seconds: u64,
    faults: usize,
    failed_rounds: usize,
    harness_failures: usize,
    kinds: BTreeSet<String>,
    changes_of_primary: usize,
    rows: usize,
    missing: usize,
    longest_outage_s: f64,
}

impl Figures {
    fn exit_code(&self) -> u8 {
        match self.harness_failures {
            0 => u8::from(self.failed_rounds > 0),
            _ => 2,
        }
    }

    fn add(&mut self, kind: String, round: &Round) {
        self.seconds = clock().as_secs();
        self.faults += 1;
        self.failed_rounds += usize::from(!round.verdict.is_good());
        self.kinds.insert(kind);
        self.changes_of_primary += usize::from(round.has_new_primary);
        self.rows += round.history.commits().count();
        self.missing += round.missing;
        let outage = round.longest_outage().as_secs_f64();
        self.longest_outage_s = self.longest_outage_s.max(outage);
    }
}

/// Runs the campaign and prints its result. The exit codes are those of OUTCOMES.md.
pub fn main(options: &Options) -> ExitCode {
    let code = match run(options) {
        Ok(figures) => {
            let (failed, rounds) = (figures.failed_rounds, figures.faults);
            let skipped = figures.harness_failures;
            println!("{failed} of {rounds} rounds failed, and {skipped} more could not be run");
            ExitCode::from(figures.exit_code())
        }
        Err(error) => {
            eprintln!("harness failure: {error:#}");
            ExitCode::from(2)
        }
    };
    println!("repeat: {}", options.repeat_command());
    code
}

fn run(options: &Options) -> Result<Figures> {
    let default = || target_folder().join(format!("chaos/hosts-{}", options.seed));
    let folder = Folder::create(&options.folder.clone().unwrap_or_else(default))?;
    let mut incidents = Incidents::new(&folder);
    let mut rng = StdRng::seed_from_u64(options.seed);
    let (mut table, mut figures) = (options.table(), Figures::default());
    let mut cluster = start(options)?;
    let versions = results::versions(&cluster, None)?;
    table.shuffle(&mut rng);
    for (index, &(fault, target)) in table.iter().cycle().enumerate() {
        if index >= table.len() && clock() >= Duration::from_secs(options.seconds) {
            break;
        }
        let name = format!("{}-{}-{}", index + 1, cli_name(&fault), cli_name(&target));
        let is_usable = match round::run(&mut cluster, (fault, target), &mut rng, &mut incidents) {
            Ok(round) => {
                print(&name, &round);
                let history = serde_json::to_string(&round.history)?;
                folder.write(&format!("round-{name}.json"), &history)?;
                figures.add(format!("{fault:?}"), &round);
                round.has_recovered
            }
            Err(error) => {
                println!("{name}: harness failure: {error:#}");
                figures.harness_failures += 1;
                false
            }
        };
        if !is_usable {
            drop(cluster);
            cluster = start(options)?;
        }
    }
    let run = json!({
        "seed": options.seed,
        "repeat": options.repeat_command(),
        "versions": versions,
        "is_good": figures.exit_code() == 0,
        "figures": figures,
    });
    folder.write("run.json", &format!("{run:#}\n"))?;
    if figures.exit_code() == 0 {
        // A member with such a fault is expected to log errors.
        cluster.expect_error("");
        cluster.remove()?;
    }
    Ok(figures)
}

fn start(options: &Options) -> Result<Cluster> {
    let builder = ClusterBuilder::new("chaos-hosts").setting(&format!("k = {}", options.k));
    let cluster = builder
        .start_with_private_files()
        .context("could not start the cluster")?;
    Probes::prepare(&cluster)?;
    cluster.wait_healthy()?;
    Ok(cluster)
}

fn print(name: &str, round: &Round) {
    let primary = if round.has_new_primary {
        ", new primary"
    } else {
        ""
    };
    println!(
        "{name} ({}): no commit for {:.1?}{primary}; {}",
        round.members.join(", "),
        round.longest_outage(),
        round.verdict
    );
}
