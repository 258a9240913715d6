//! Runs a chaos test for each profile, with a seed that it has not had yet, and records the results.

mod page;
mod profiles;
mod record;

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::results::LongRun;
use crate::run::{repository, target_folder};
use crate::{dist, root, tools};
use profiles::{PROFILES, Profile};
use record::Record;

/// Options of `cargo xtask campaign`.
#[derive(clap::Args)]
pub struct Options {
    /// Inject faults for this many minutes in each run.
    #[arg(long, default_value_t = MINUTES)]
    each: u64,
    /// Run only this profile. Repeatable.
    #[arg(long, value_name = "NAME", value_parser = profile_names())]
    only: Vec<String>,
    /// Use `cluster-jepsen` and the product binaries from this directory instead of building them.
    #[arg(long, value_name = "FOLDER")]
    programs: Option<PathBuf>,
}

fn profile_names() -> Vec<&'static str> {
    PROFILES.iter().map(|profile| profile.name).collect()
}

/// The commands that are due before a release, as the record of results names them.
pub fn commands() -> impl Iterator<Item = String> {
    PROFILES.iter().map(command)
}

fn command(profile: &Profile) -> String {
    format!("campaign --only {}", profile.name)
}

/// The length of a run that counts for a release.
const MINUTES: u64 = 8;
/// The pause between a writer's rows, in milliseconds. It leaves two cores time for a failover.
const PAUSE_MS: &str = "40";
/// The binary that performs a run.
const TOOL: &str = "cluster-jepsen";
/// The profile whose latest passing run is published as an example.
const EXAMPLE_PROFILE: &str = "sync";
/// The path of the example report.
const EXAMPLE_PATH: &str = "target/verification/one-run.html";

/// The binaries under test.
struct Build {
    /// A directory with copies of the binaries, so that later builds do not affect the campaign.
    programs: PathBuf,
    /// The commit that was checked out.
    commit: String,
}

/// Runs the campaign.
///
/// # Errors
/// A run failed.
pub fn run(options: &Options) -> Result<()> {
    let is_wanted = |profile: &&Profile| {
        options.only.is_empty() || options.only.iter().any(|name| name == profile.name)
    };
    let chosen: Vec<&Profile> = PROFILES.iter().filter(is_wanted).collect();
    let counts = options.each >= MINUTES && options.programs.is_none();
    let mut for_release = counts.then(LongRun::begin).transpose()?;
    let build = match &options.programs {
        Some(folder) => Build::copy(folder)?,
        None => {
            let arguments = chosen.iter().flat_map(|profile| profile.arguments());
            Build::copy(&tools::build_shipped(TOOL, &Vec::from_iter(arguments))?)?
        }
    };
    let (mut record, mut failed) = (Record::read()?, 0);
    for profile in chosen {
        let seed = record.last_seed(profile.name) + 1;
        let run = run_one(options, &build, profile, seed)?;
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
        failed += u32::from(!is_good);
        record.add(run)?;
        if let Some(results) = &mut for_release {
            results.record(&command(profile), is_good)?;
        }
        if is_good && profile.name == EXAMPLE_PROFILE {
            let example = repository().join(EXAMPLE_PATH);
            std::fs::copy(folder(profile, seed).join("report.html"), example)
                .context("could not copy the example report")?;
        }
    }
    std::fs::remove_dir_all(&build.programs).context("could not remove the copied binaries")?;
    ensure!(
        failed == 0,
        "{failed} runs failed: see target/verification/campaigns.md"
    );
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
    command.env_remove(dist::PROGRAMS_VARIABLE);
    command
        .args(profile.arguments())
        .args(["--seed", &seed.to_string()])
        .args(["--seconds", &seconds.to_string()])
        .arg("--folder")
        .arg(&folder);
    if profile.has_writers() {
        command.args(["--pause-ms", PAUSE_MS]);
    }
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
