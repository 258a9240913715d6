//! Runs chaos tests across all profiles for a given time and records the results. Each campaign
//! continues where the previous one stopped.

mod page;
mod profiles;
mod record;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};

use crate::run::{repository, target_folder};
use crate::{root, tools};
use profiles::{PROFILES, Profile};
use record::Record;

/// Options of `cargo xtask campaign`.
#[derive(clap::Args)]
pub struct Options {
    /// Keep starting new runs for this many minutes.
    #[arg(long, default_value_t = 60)]
    minutes: u64,
    /// Inject faults for this many minutes in each run.
    #[arg(long, default_value_t = 10)]
    each: u64,
    /// Run only the profiles with this many members: 3 or 5.
    #[arg(long)]
    members: Option<u8>,
    /// Run only this profile. Repeatable.
    #[arg(long, value_name = "NAME")]
    only: Vec<String>,
    /// Set the number of concurrent runs.
    #[arg(long, default_value_t = 1)]
    jobs: u64,
    /// Use `cluster-jepsen` and the product binaries from this directory instead of building them.
    #[arg(long, value_name = "FOLDER")]
    programs: Option<PathBuf>,
    /// Pause this many milliseconds between a writer's rows, to leave CPU time for failovers in
    /// concurrent runs.
    #[arg(long, default_value_t = 40)]
    pause_ms: u64,
}

/// The binary that performs a run.
const TOOL: &str = "cluster-jepsen";
/// The profile whose latest passing run is published as an example.
const EXAMPLE_PROFILE: &str = "members";
/// The path of the example report.
const EXAMPLE_PATH: &str = "target/verification/one-run.html";
/// The profile that runs only when selected with `--only`.
const OPT_IN_PROFILE: &str = "soak";

/// The binaries under test.
struct Build {
    /// A directory with copies of the binaries, so that later builds do not affect the campaign.
    programs: PathBuf,
    /// The commit that was checked out.
    commit: String,
}

/// The state shared between jobs.
struct Shared {
    record: Record,
    running: BTreeSet<&'static str>,
    failed: u64,
}

/// Runs the campaign.
///
/// # Errors
/// A run failed.
pub fn run(options: &Options) -> Result<()> {
    let is_wanted = |candidate: &&Profile| {
        options
            .members
            .is_none_or(|members| members == candidate.members)
            && if options.only.is_empty() {
                candidate.name != OPT_IN_PROFILE
            } else {
                options.only.iter().any(|name| name == candidate.name)
            }
    };
    let chosen: Vec<&'static Profile> = PROFILES.iter().filter(is_wanted).collect();
    if chosen.is_empty() {
        let names: Vec<&str> = PROFILES.iter().map(|candidate| candidate.name).collect();
        bail!(
            "no profile matches; available profiles: {}",
            names.join(", ")
        );
    }
    let build = match &options.programs {
        Some(folder) => Build::copy(folder)?,
        None => {
            let arguments: Vec<_> = chosen
                .iter()
                .flat_map(|profile| profile.arguments)
                .collect();
            tools::build_release(TOOL, &arguments)?;
            Build::copy(&target_folder().join("release"))?
        }
    };
    let shared = Mutex::new(Shared {
        record: Record::read()?,
        running: BTreeSet::new(),
        failed: 0,
    });
    let until = Instant::now() + Duration::from_secs(60 * options.minutes);
    std::thread::scope(|scope| {
        let job = || work(options, &build, &chosen, &shared, until);
        let jobs: Vec<_> = (0..options.jobs.max(1)).map(|_| scope.spawn(job)).collect();
        let mut ended = jobs.into_iter().map(|job| job.join());
        ended.try_for_each(|result| result.unwrap_or_else(|_| bail!("a job panicked")))
    })?;
    let failed = shared
        .into_inner()
        .unwrap_or_else(PoisonError::into_inner)
        .failed;
    // Regenerate the pages, including any runs that were added to the record manually.
    Record::read()?.write()?;
    std::fs::remove_dir_all(&build.programs).context("could not remove the copied binaries")?;
    ensure!(
        failed == 0,
        "{failed} runs failed: see target/verification/campaigns.md"
    );
    Ok(())
}

fn work(
    options: &Options,
    build: &Build,
    chosen: &[&'static Profile],
    shared: &Mutex<Shared>,
    until: Instant,
) -> Result<()> {
    let lock = || shared.lock().unwrap_or_else(PoisonError::into_inner);
    while Instant::now() < until {
        let (profile, seed) = {
            let mut shared = lock();
            let free = chosen
                .iter()
                .filter(|candidate| !shared.running.contains(candidate.name));
            let Some(next) = free.min_by_key(|candidate| shared.record.progress(candidate.name).0)
            else {
                return Ok(());
            };
            let seed = shared.record.progress(next.name).1 + 1;
            shared.running.insert(next.name);
            (*next, seed)
        };
        let run = run_one(options, build, profile, seed)?;
        let is_good = run["good"] == true;
        println!(
            "{}, seed {seed}: {}; {} faults, {} rows, {} missing, {}",
            profile.name,
            if is_good { "good" } else { "FAILED" },
            run["faults"],
            run["rows"],
            run["missing"],
            run["repeat"].as_str().unwrap_or_default()
        );
        if is_good && profile.name == EXAMPLE_PROFILE {
            let example = repository().join(EXAMPLE_PATH);
            std::fs::create_dir_all(example.with_file_name("")).context(EXAMPLE_PATH)?;
            std::fs::copy(folder(profile, seed).join("report.html"), example)
                .context("could not copy the example report")?;
        }
        let mut shared = lock();
        shared.running.remove(profile.name);
        shared.failed += u64::from(!is_good);
        shared.record.add(run)?;
    }
    Ok(())
}

/// The output directory of a run.
fn folder(profile: &Profile, seed: u64) -> PathBuf {
    target_folder().join(format!("chaos/campaign/{}-{seed}", profile.name))
}

/// Performs one run and returns its entry for the record.
fn run_one(options: &Options, build: &Build, profile: &Profile, seed: u64) -> Result<Value> {
    let folder = folder(profile, seed);
    std::fs::create_dir_all(&folder).context("could not create the run's directory")?;
    let seconds = 60 * options.each;
    let program = build.programs.join(TOOL);
    let mut command: Command = root::command(&program.to_string_lossy());
    root::use_memory(&mut command);
    command
        .args(["--seed", &seed.to_string()])
        .args(["--seconds", &seconds.to_string()])
        .args(["--pause-ms", &options.pause_ms.to_string()])
        .args(profile.arguments)
        .arg("--folder")
        .arg(&folder);
    let log = std::fs::File::create(folder.join("output.log"))
        .context("could not create the run's log file")?;
    command
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log)
        .current_dir(repository());
    let ended = command.status().context("could not start cluster-jepsen")?;
    Ok(record_entry(build, profile, seed, &folder, ended.success()))
}

/// Builds a run's entry for the record, with the reason if the run failed.
fn record_entry(
    build: &Build,
    profile: &Profile,
    seed: u64,
    folder: &Path,
    has_passed: bool,
) -> Value {
    let text = std::fs::read_to_string(folder.join("run.json")).unwrap_or_default();
    let run: Value = serde_json::from_str(&text).unwrap_or_default();
    let mut line = json!({
        "profile": profile.name,
        "seed": seed,
        "commit": build.commit,
        "good": has_passed,
        "repeat": run["repeat"].as_str().unwrap_or("cargo xtask chaos"),
        "versions": run["versions"],
    });
    let figures = run["figures"].as_object().cloned().unwrap_or_default();
    if let Some(line) = line.as_object_mut() {
        line.extend(figures);
        if !has_passed {
            line.insert(
                "why".to_owned(),
                failure_reason(&folder.join("output.log")).into(),
            );
        }
    }
    line
}

/// Returns the first violations in a log, or else its last line.
fn failure_reason(log: &PathBuf) -> String {
    let output = std::fs::read_to_string(log).unwrap_or_default();
    let is_finding = |line: &&str| {
        ["VIOLAT", "INSUFFICIENT COVERAGE", "harness failure"]
            .iter()
            .any(|marker| line.contains(marker))
    };
    let found: Vec<&str> = output.lines().filter(is_finding).take(3).collect();
    let text = if found.is_empty() {
        output.lines().last().unwrap_or_default().to_owned()
    } else {
        found.join("; ")
    };
    text.chars().take(400).collect()
}

impl Build {
    fn copy(from: &Path) -> Result<Self> {
        let programs = target_folder().join(format!("chaos/programs-{}", std::process::id()));
        std::fs::create_dir_all(&programs)
            .context("could not create the directory for the binaries")?;
        for name in tools::PROGRAMS.iter().chain([&TOOL]) {
            std::fs::copy(from.join(name), programs.join(name))
                .with_context(|| format!("could not copy {name}"))?;
        }
        let mut describe = Command::new("git");
        describe
            .args(["describe", "--always", "--dirty"])
            .current_dir(repository());
        let stdout = describe
            .output()
            .map(|output| output.stdout)
            .unwrap_or_default();
        let commit = String::from_utf8_lossy(&stdout).trim().to_owned();
        Ok(Self { programs, commit })
    }
}
