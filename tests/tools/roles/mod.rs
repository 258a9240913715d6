//! `cargo xtask bench roles`: measures role changes in the default configuration, alternating with
//! Patroni and with an unmanaged script as the floor.
//!
//! The method is fixed in `method.rs`. Only a complete run of the shipped build updates
//! `docs/internals/benchmarks.md`.

pub mod clients;
pub mod deployment;
pub mod event;
mod floor;
pub mod method;
mod report;
mod session;
pub mod trial;

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Parser, ValueEnum};
use cluster_tests::cluster::host::Host;
use cluster_tests::cluster::unmanaged::Template;
use cluster_tests::measure::benchmarks;

use cluster_tests::{Baseline, programs, reaper};

use self::deployment::Deployment;
use self::event::Event;
use self::method::{PATRONI_VERSION, Size, System};
use self::report::Report;
use self::trial::Trial;

/// Measure role changes of Matriarch, Patroni and an unmanaged script.
#[derive(Debug, Parser)]
#[command(override_usage = "cargo xtask bench roles [OPTIONS]")]
pub struct Arguments {
    /// Use this database size and load.
    #[arg(long, value_enum, default_value = "small")]
    size: Size,
    /// Run this many rounds [default: 5 if small, 3 if large].
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: Option<u32>,
    /// Measure only these events, and do not update the page.
    #[arg(long, value_parser = compared_event(), value_delimiter = ',')]
    event: Vec<Event>,
    /// Measure only these systems, and do not update the page.
    #[arg(long, value_enum, value_delimiter = ',')]
    system: Vec<System>,
    /// Print Matriarch's merged logs for each event of the first round, and keep the log files.
    #[arg(long)]
    timeline: bool,
    /// Print the results without updating docs/internals/benchmarks.md.
    #[arg(long)]
    dry_run: bool,
}

fn compared_event() -> impl TypedValueParser<Value = Event> {
    let names = Event::COMPARED.iter().filter_map(Event::to_possible_value);
    PossibleValuesParser::new(names).try_map(|name| Event::from_str(&name, false))
}

/// The values that were named, or else all, in the order of `all`.
fn selected<T: Clone + PartialEq>(all: &[T], named: &[T]) -> Vec<T> {
    all.iter()
        .filter(|value| named.is_empty() || named.contains(value))
        .cloned()
        .collect()
}

/// Runs the command.
pub fn run(arguments: Arguments) -> Result<()> {
    let size = arguments.size;
    let mut report = Report {
        size,
        rounds: arguments.rounds.unwrap_or(size.default_rounds()),
        events: selected(&Event::COMPARED, &arguments.event),
        systems: selected(System::value_variants(), &arguments.system),
        trials: Vec::new(),
    };
    require_disk()?;
    if report.systems.contains(&System::Patroni) {
        require_patroni()?;
    }
    let client_program = clients::compile()?;
    let template = if report.systems.contains(&System::Floor) {
        deployment::read_template(size).context("read Matriarch's PostgreSQL parameters")?
    } else {
        Template::default()
    };
    let mut failures = Vec::new();
    let mut order = report.systems.clone();
    for round in 1..=report.rounds {
        for &system in &order {
            let turn = Turn {
                system,
                size,
                round,
                template: &template,
                client_program: &client_program,
                shows_timeline: arguments.timeline && round == 1 && system == System::Matriarch,
            };
            turn.run(&report.events, &mut report.trials, &mut failures);
        }
        order.rotate_left(1);
    }
    let section = report.section();
    println!("{section}");
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    match reason_not_to_publish(&arguments)? {
        Some(reason) => eprintln!("the benchmark page is unchanged: {reason}"),
        None => {
            benchmarks::write_chart(&report.chart_file(), &report.chart())?;
            benchmarks::write_section(&report.heading(), &section)?;
        }
    }
    Ok(())
}

/// One system's part of a round. No other system runs meanwhile.
struct Turn<'a> {
    system: System,
    size: Size,
    round: u32,
    template: &'a Template,
    client_program: &'a Path,
    shows_timeline: bool,
}

impl Turn<'_> {
    /// Measures the events on a new cluster. After a failure, the remaining events get another.
    fn run(&self, events: &[Event], trials: &mut Vec<Trial>, failures: &mut Vec<String>) {
        let mut remaining = events.iter();
        while !remaining.as_slice().is_empty() {
            let result = match Deployment::start(self.system, self.size, self.template) {
                Ok(mut deployment) => {
                    let result = remaining
                        .try_for_each(|event| self.measure(&mut deployment, *event, trials));
                    let closed = deployment.close(self.shows_timeline || result.is_err());
                    result.and(closed)
                }
                Err(error) => {
                    remaining = [].iter();
                    Err(error.context("start the cluster"))
                }
            };
            if let Err(error) = result {
                let failure = format!("{}: {error:#}", self.name());
                eprintln!("{failure}");
                failures.push(failure);
            }
        }
    }

    fn measure(
        &self,
        deployment: &mut Deployment,
        event: Event,
        trials: &mut Vec<Trial>,
    ) -> Result<()> {
        let title = event.title();
        let primary = deployment.prepare().context(title)?;
        let trial = trial::run(
            deployment,
            event,
            primary,
            self.client_program,
            self.shows_timeline,
        )
        .context(title)?;
        eprintln!("{}: {title}: {}", self.name(), report::progress(&trial));
        let missing = trial.missing;
        trials.push(trial);
        ensure!(
            missing == 0,
            "{title}: {missing} acknowledged rows are missing"
        );
        Ok(())
    }

    fn name(&self) -> String {
        format!("round {}, {}", self.round, self.system.title())
    }
}

fn reason_not_to_publish(arguments: &Arguments) -> Result<Option<&'static str>> {
    // The dev profile has no debug assertions, so only the path identifies it.
    let is_shipped = programs::binary_path("clusterd")?.ends_with("dist/clusterd");
    let is_partial = !arguments.event.is_empty() || !arguments.system.is_empty();
    let has_log_level = std::env::var_os("MATRIARCH_LOG").is_some();
    let reasons = [
        (arguments.dry_run, "this is a dry run"),
        (is_partial, "--event or --system was given"),
        (!is_shipped, "clusterd is not the shipped build"),
        (has_log_level, "MATRIARCH_LOG changes the log level"),
    ];
    let mut reasons = reasons.into_iter();
    Ok(reasons.find_map(|(applies, reason)| applies.then_some(reason)))
}

fn require_disk() -> Result<()> {
    let scratch = reaper::scratch();
    let mut stat = Command::new("stat");
    stat.args(["--file-system", "--format=%T"]).arg(&scratch);
    let output = Host::run(stat)?;
    ensure!(
        !matches!(output.trim(), "tmpfs" | "ramfs"),
        "{} is in memory; set MATRIARCH_SCRATCH to a directory on a disk",
        scratch.display()
    );
    Ok(())
}

fn require_patroni() -> Result<()> {
    let found = Baseline::PatroniSync.version()?;
    ensure!(
        found.starts_with(&format!("patroni {PATRONI_VERSION}.")),
        "expected Patroni {PATRONI_VERSION}, found {found} (`cargo xtask bench roles` installs it)"
    );
    Ok(())
}
