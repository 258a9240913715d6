//! `cargo xtask bench applications`: the errors and stalls that four drivers see while the primary
//! changes, through Matriarch's endpoint and through Patroni with HAProxy.

mod cost;
mod deployment;
mod event;
mod matriarch;
mod patroni;
mod planned;
mod report;
mod trial;

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::{Parser, ValueEnum};

use self::deployment::{Deployment, Hosts, Route, System};
use self::event::Event;
use self::matriarch::Matriarch;
use self::patroni::Patroni;
use self::report::Report;
use self::trial::Clients;

/// A part of the benchmark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Part {
    /// Errors and stalls in each event.
    Events,
    /// pgbench through Matriarch's endpoint and directly.
    Cost,
}

/// Measure the errors and stalls that applications see while the primary changes.
#[derive(Debug, Parser)]
#[command(override_usage = "cargo xtask bench applications [OPTIONS]")]
pub struct Arguments {
    /// Measure only these systems.
    #[arg(long, value_enum, value_delimiter = ',')]
    system: Vec<System>,
    /// Measure the events only on these paths.
    #[arg(long, value_enum, value_delimiter = ',', conflicts_with_all = ["system", "planned"])]
    path: Vec<Route>,
    /// Run only these parts.
    #[arg(long, value_enum, value_delimiter = ',')]
    part: Vec<Part>,
    /// Measure only these events, and the cost only if `--part` names it.
    #[arg(long, value_enum, value_delimiter = ',')]
    event: Vec<Event>,
    /// Repeat each event this many times.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Report a hang if a driver has not recovered this many seconds after the servers.
    #[arg(long, default_value_t = 40, value_name = "SECONDS")]
    hang_after: u64,
    /// Run this many pairs of each pgbench workload.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    pairs: u32,
    /// Run each side of a pair for this many seconds.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u32).range(1..))]
    seconds: u32,
    /// Instead, repeat planned operations on Matriarch, and fail on any error or lost row.
    #[arg(long, conflicts_with_all = ["system", "part", "event", "rounds", "pairs", "seconds"])]
    planned: bool,
    /// Run this many planned switchovers.
    #[arg(long, default_value_t = 50, requires = "planned")]
    switchovers: u32,
    /// Run this many planned rolling restarts.
    #[arg(long, default_value_t = 5, requires = "planned")]
    restarts: u32,
    /// Print the report without updating docs/internals/benchmarks.md.
    #[arg(long)]
    dry_run: bool,
}

impl Arguments {
    fn has(&self, part: Part) -> bool {
        if self.part.is_empty() {
            part == Part::Events || self.event.is_empty()
        } else {
            self.part.contains(&part)
        }
    }

    fn is_complete(&self) -> bool {
        self.system.is_empty()
            && self.path.is_empty()
            && self.part.is_empty()
            && self.event.is_empty()
    }
}

/// Runs the command.
pub fn run(arguments: &Arguments) -> Result<()> {
    if arguments.planned {
        return on_hosts(System::Matriarch, |hosts| {
            let cluster = Matriarch::install(hosts)?;
            planned::run(&cluster, arguments.switchovers, arguments.restarts)
        });
    }
    let mut report = Report::default();
    let mut failures = Vec::new();
    for system in selected(&arguments.system) {
        let has_path = selected(&arguments.path)
            .iter()
            .any(|it| it.system() == system);
        if !has_path || (system == System::Patroni && !arguments.has(Part::Events)) {
            continue;
        }
        // The other system's results are still of use.
        if let Err(error) = on_hosts(system, |it| measure(system, it, arguments, &mut report)) {
            eprintln!("{system:?} failed: {error:#}");
            failures.push(system);
        }
    }
    let text = report.text(arguments);
    println!("\n{text}");
    ensure!(failures.is_empty(), "the run failed on {failures:?}");
    if arguments.is_complete() && !arguments.dry_run {
        report::write(&text)?;
    }
    Ok(())
}

/// An empty selection means every value.
fn selected<T: ValueEnum>(values: &[T]) -> Vec<T> {
    match values {
        [] => T::value_variants().to_vec(),
        _ => values.to_vec(),
    }
}

/// Runs `work` on fresh hosts, and keeps their logs if it fails.
fn on_hosts(system: System, work: impl FnOnce(&Hosts) -> Result<()>) -> Result<()> {
    let started = Instant::now();
    let hosts = Hosts::boot(&match system {
        System::Matriarch => matriarch::template(),
        System::Patroni => patroni::TEMPLATE.to_owned(),
    })?;
    println!("{system:?}: the hosts booted in {:.0?}", started.elapsed());
    let result = work(&hosts);
    if result.is_err() {
        eprintln!("{}", hosts.keep_logs(system));
    }
    hosts.remove();
    println!("{system:?}: ended after {:.0?}", started.elapsed());
    result
}

fn measure(
    system: System,
    hosts: &Hosts,
    arguments: &Arguments,
    report: &mut Report,
) -> Result<()> {
    let cluster: Box<dyn Deployment> = match system {
        System::Matriarch => Box::new(Matriarch::install(hosts)?),
        System::Patroni => Box::new(Patroni::install(hosts)?),
    };
    report.server = hosts.server_version()?;
    if arguments.has(Part::Events) {
        let patience = Duration::from_secs(arguments.hang_after);
        let mut events = selected(&arguments.event);
        if system == System::Patroni {
            events = events.into_iter().map(Event::without_vip).collect();
            events.sort();
            events.dedup();
        }
        let mut clients = Clients::start(&*cluster, &selected(&arguments.path))?;
        for _ in 0..arguments.rounds {
            for event in &events {
                clients.run_trial(*event, patience, report)?;
            }
        }
        clients.finish()?;
        println!("{system:?}: no acknowledged row is lost");
    }
    if system == System::Matriarch && arguments.has(Part::Cost) {
        cost::measure(&*cluster, arguments.pairs, arguments.seconds, report)?;
    }
    Ok(())
}
