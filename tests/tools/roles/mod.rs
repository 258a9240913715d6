//! `cargo xtask bench roles`: measures role changes in the default configuration, alternating with
//! Patroni and with an unmanaged script as the floor.
//!
//! The method is fixed in `method.rs`. Only a complete run of the shipped build updates
//! `docs/internals/benchmarks.md`.

pub mod clients;
pub mod deployment;
mod disturbances;
pub mod event;
mod floor;
pub mod method;
mod report;
mod session;
pub mod trial;

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Parser, ValueEnum};
use cluster_tests::cluster::host::Host;
use cluster_tests::cluster::unmanaged::Template;
use cluster_tests::measure::benchmarks;

use cluster_tests::{Baseline, ClusterBuilder, programs, reaper};

use self::deployment::Deployment;
use self::disturbances::{Case, Cost};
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
    /// Run this many rounds [default: 5 if small, otherwise 3].
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: Option<u32>,
    /// Measure only these events, and do not update the page.
    #[arg(long, value_parser = compared_event(), value_delimiter = ',')]
    event: Vec<Event>,
    /// Measure these disturbances, or all of them, and only the role changes that `--event` names.
    #[arg(long, value_enum, value_delimiter = ',', num_args = 0..)]
    disturbances: Option<Vec<Case>>,
    /// Also measure the Matriarch binaries in this directory, as the system `other`.
    #[arg(long, value_name = "DIRECTORY", required_if_eq("system", "other"))]
    beside: Option<PathBuf>,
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

impl Arguments {
    fn systems(&self) -> Vec<System> {
        let mut named = match (&self.system[..], &self.disturbances) {
            ([], None) => vec![System::Matriarch, System::Patroni, System::Floor],
            ([], Some(_)) => vec![System::Matriarch, System::Patroni, System::PatroniDefaults],
            (named, _) => named.to_vec(),
        };
        named.extend(self.beside.is_some().then_some(System::Other));
        selected(System::value_variants(), &named)
    }

    fn events(&self) -> Vec<Event> {
        if self.disturbances.is_some() && self.event.is_empty() {
            return Vec::new();
        }
        selected(&Event::COMPARED, &self.event)
    }

    fn cases(&self) -> Vec<Case> {
        let named = self.disturbances.as_ref();
        named.map_or_else(Vec::new, |named| selected(Case::value_variants(), named))
    }

    fn builder(&self, system: System) -> Result<ClusterBuilder> {
        let name = system.to_possible_value().context("unnamed system")?;
        let builder = ClusterBuilder::new(&format!("roles-{}", name.get_name()));
        Ok(match (system, &self.beside) {
            (System::Other, Some(folder)) => builder.programs(std::path::absolute(folder)?),
            _ => builder,
        })
    }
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
        events: arguments.events(),
        systems: arguments.systems(),
        trials: Vec::new(),
    };
    require_disk()?;
    if report.systems.contains(&System::Patroni)
        || report.systems.contains(&System::PatroniDefaults)
    {
        require_patroni()?;
    }
    let client_program = clients::compile()?;
    let template = if report.systems.contains(&System::Floor) {
        deployment::read_template(size).context("read Matriarch's PostgreSQL parameters")?
    } else {
        Template::default()
    };
    let (cases, mut costs) = (arguments.cases(), Vec::new());
    let mut failures = Vec::new();
    let mut order = report.systems.clone();
    for round in 1..=report.rounds {
        for &system in &order {
            let turn = Turn {
                system,
                builder: arguments.builder(system)?,
                size,
                round,
                template: &template,
                client_program: &client_program,
                shows_timeline: arguments.timeline && round == 1 && system == System::Matriarch,
            };
            turn.change_roles(&report.events, &mut report.trials, &mut failures);
            // The floor has no manager to disturb.
            if system != System::Floor {
                turn.disturb(&cases, &mut costs, &mut failures);
            }
        }
        order.rotate_left(1);
    }
    let section = report.section();
    if !report.events.is_empty() {
        println!("{section}");
    }
    if !cases.is_empty() {
        println!("{}", disturbances::table(&cases, &report.systems, &costs));
    }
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
    builder: ClusterBuilder,
    size: Size,
    round: u32,
    template: &'a Template,
    client_program: &'a Path,
    shows_timeline: bool,
}

impl Turn<'_> {
    fn change_roles(&self, events: &[Event], trials: &mut Vec<Trial>, failures: &mut Vec<String>) {
        self.run(&self.builder, events, failures, |deployment, event| {
            self.measure(deployment, event, trials)
        });
    }

    fn disturb(&self, cases: &[Case], costs: &mut Vec<Cost>, failures: &mut Vec<String>) {
        let builder = self.builder.clone().host_names();
        self.run(&builder, cases, failures, |deployment, case| {
            let (name, title) = (self.name(), case.title());
            let cost = disturbances::measure(deployment, case, self.client_program)
                .context(case.title())?;
            let sessions = if cost.has_lost_session {
                "lost"
            } else {
                "kept"
            };
            let outage = cost.outage.as_millis();
            eprintln!("{name}: {title}: outage {outage} ms, sessions {sessions}");
            costs.push(cost);
            Ok(())
        });
    }

    /// Measures the events on a new cluster. After a failure, the remaining events get another.
    fn run<T: Copy>(
        &self,
        builder: &ClusterBuilder,
        events: &[T],
        failures: &mut Vec<String>,
        mut measure: impl FnMut(&mut Deployment, T) -> Result<()>,
    ) {
        let mut remaining = events.iter();
        while !remaining.as_slice().is_empty() {
            let started = Deployment::start(self.system, builder.clone(), self.size, self.template);
            let result = match started {
                Ok(mut deployment) => {
                    let result = remaining.try_for_each(|event| measure(&mut deployment, *event));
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
        (arguments.disturbances.is_some(), "--disturbances was given"),
        (arguments.beside.is_some(), "--beside was given"),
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
