//! The restore campaign: builds a seeded history on the production-like fixture, then restores random
//! targets and compares each copy with what the primary held at that target.

mod content;
mod events;
mod faults;
mod interruptions;
mod inventory;
mod oracle;
mod recorder;

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;

use crate::clients::writer::clock;
use crate::production::{Application, Profile};
use crate::{Cluster, ClusterBuilder, Writers};
use content::Content;
pub use events::Event;
pub use interruptions::run_interrupted;
use inventory::Inventory;
use oracle::{Kind, Point};
use recorder::Recorder;

/// The parameters of a run.
#[derive(Clone, Debug)]
pub struct Campaign {
    /// What happens to the cluster, in order.
    pub events: Vec<Event>,
    /// The number of targets to restore.
    pub points: usize,
    /// The major version of PostgreSQL, if not the distribution's.
    pub major: Option<u32>,
    /// Selects the fixture's variant, the data changes and the targets.
    pub seed: u64,
}

/// The result of a run.
#[derive(Debug, Default)]
pub struct Outcome {
    /// The number of correct results in each category.
    pub counts: BTreeMap<String, usize>,
    /// Wrong copies, untrue refusals and false alarms.
    pub findings: Vec<String>,
}

/// The number of concurrent restores.
const JOBS: usize = 3;

const FROM_INCREMENTAL: &str = "exact, from an incremental backup";

/// Runs a campaign and prints its progress.
///
/// # Errors
/// The history could not be built. A wrong restore is a finding, not an error.
pub fn run(campaign: &Campaign) -> Result<Outcome> {
    let builder = ClusterBuilder::new("restores").repository();
    let (mut recorder, writers, application) = start(builder, campaign.major, campaign.seed)?;
    for &event in &campaign.events {
        log(&format!("{event:?}"));
        recorder
            .apply(event)
            .with_context(|| format!("{event:?}"))?;
    }
    drop((writers.stop(), application));
    recorder.finish()?;

    let mut outcome = Outcome::default();
    if let Err(error) = recorder.tool("audit", &[]) {
        outcome.findings.push(format!("{error:#}"));
    }
    let rng = &mut StdRng::seed_from_u64(campaign.seed);
    let chosen = choose(&recorder.points, campaign.points, rng)?;
    for result in check_all(&recorder.cluster, &recorder.inventory, &chosen) {
        match result {
            Ok(categories) => {
                for category in categories {
                    *outcome.counts.entry(category).or_default() += 1;
                }
            }
            Err(error) => outcome.findings.push(format!("{error:#}")),
        }
    }
    if !outcome.counts.contains_key(FROM_INCREMENTAL) {
        outcome
            .findings
            .push("no incremental backup was restored".to_owned());
    }
    outcome
        .findings
        .extend(recorder.cluster.unexpected_errors());
    if outcome.findings.is_empty() {
        recorder.cluster.finish()?;
    }
    Ok(outcome)
}

/// Starts the production-like fixture and its load.
fn start(
    mut builder: ClusterBuilder,
    major: Option<u32>,
    seed: u64,
) -> Result<(Recorder, Writers, Application)> {
    builder.major = major;
    let profile = Profile {
        long_seconds: 2,
        ..Profile::from_seed(seed)
    };
    let cluster = builder.production(profile).start()?;
    cluster.ctl(&["settings", "set", "--yes", "incrementals=6"])?;
    cluster.make_table()?;
    let mut options = cluster.writer_options(2);
    options.pause = Duration::from_millis(100);
    let (writers, application) = (cluster.writers(&options), Application::start(&cluster)?);
    Ok((
        Recorder::new(cluster, StdRng::seed_from_u64(seed))?,
        writers,
        application,
    ))
}

fn log(line: &str) {
    println!("{:4} s  {line}", clock().as_secs());
}

/// Random points, taking each kind in turn so that the rare ones are included.
fn choose<'a>(points: &'a [Point], count: usize, rng: &mut StdRng) -> Result<Vec<&'a Point>> {
    ensure!(
        count <= points.len(),
        "the history has only {} targets; add rounds",
        points.len()
    );
    let mut points: Vec<&Point> = points.iter().collect();
    points.shuffle(rng);
    let mut seen = BTreeMap::<Kind, usize>::new();
    points.sort_by_cached_key(|point| *seen.entry(point.kind).and_modify(|n| *n += 1).or_default());
    points.truncate(count);
    Ok(points)
}

fn check_all(
    cluster: &Cluster,
    inventory: &Inventory,
    points: &[&Point],
) -> Vec<Result<Vec<String>>> {
    let check_share = |job: usize| -> Vec<_> {
        let share = points.iter().enumerate().skip(job).step_by(JOBS);
        share
            .map(|(number, point)| {
                let target = format!("{:?} {}", point.kind, point.arguments().join(" "));
                let result = check(cluster, inventory, point, &number.to_string());
                match &result {
                    Ok(categories) => log(&format!("{target}: {}", categories[0])),
                    Err(error) => log(&format!("{target}: WRONG: {error:#}")),
                }
                result.context(target)
            })
            .collect()
    };
    std::thread::scope(|scope| {
        let jobs: [_; JOBS] = std::array::from_fn(|job| scope.spawn(move || check_share(job)));
        jobs.into_iter()
            .flat_map(|job| job.join().expect("a check does not panic"))
            .collect()
    })
}

/// Restores one target; returns the categories of a correct result.
fn check(
    cluster: &Cluster,
    inventory: &Inventory,
    point: &Point,
    name: &str,
) -> Result<Vec<String>> {
    let arguments = point.arguments();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let copy = match cluster.restore(name, &arguments) {
        Ok(copy) => copy,
        Err(error) => {
            let message = error.root_cause().to_string();
            let reason = point.true_reason(&message, inventory).context(message)?;
            return Ok(vec![format!("refused, {reason}")]);
        }
    };
    let found = Content::read(|database, sql| copy.sql_in(database, sql));
    let (index, output) = (
        copy.sql_in("postgres", content::CHECK_INDEX),
        copy.output.clone(),
    );
    copy.remove()?;
    index
        .and_then(|_| point.require_exact(&found?))
        .context(output.clone())?;
    let mut categories = vec![
        "exact".to_owned(),
        format!("exact, target {:?}", point.kind),
    ];
    if point.is_abandoned {
        categories.push("exact, on an abandoned timeline".to_owned());
    }
    let mut backups = inventory.backups.iter();
    if backups
        .any(|(id, backup)| backup.is_incremental && output.contains(&format!("From backup {id} ")))
    {
        categories.push(FROM_INCREMENTAL.to_owned());
    }
    Ok(categories)
}
