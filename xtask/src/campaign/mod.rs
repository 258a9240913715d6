//! Campaigns: runs of chaos over all profiles, one after the other or side by side, for as long as is asked, and
//! what came of each on record. The next one goes on where this one ended.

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

/// What is asked for.
#[derive(clap::Args)]
pub struct Wanted {
    /// How long runs are begun.
    #[arg(long, default_value_t = 60)]
    minutes: u64,
    /// How long each run breaks things.
    #[arg(long, default_value_t = 10)]
    each: u64,
    /// Only clusters of so many members: 3 or 5.
    #[arg(long)]
    members: Option<u8>,
    /// Only these profiles; repeatable.
    #[arg(long, value_name = "NAME")]
    only: Vec<String>,
    /// How many runs at once.
    #[arg(long, default_value_t = 1)]
    jobs: u64,
    /// Try these programs instead of building: a folder with `cluster-jepsen` and all of ours.
    #[arg(long, value_name = "FOLDER")]
    programs: Option<PathBuf>,
    /// Between the rows of a writer, in milliseconds; with several runs at once a machine needs room to fail over.
    #[arg(long, default_value_t = 40)]
    pause_ms: u64,
}

/// What does a run.
const TOOL: &str = "cluster-jepsen";
/// The profile whose newest good run is kept in full.
const SHOWN: &str = "members";
/// Where.
const SHOWN_AT: &str = "docs/proof/one-run.html";
/// Tried when it is asked for by name.
const BY_NAME: &str = "soak";

/// What every run is made of.
struct Build {
    /// The programs: copies, so that what is tested stays the same whatever is built meanwhile.
    programs: PathBuf,
    /// Of the source they were built from.
    commit: String,
}

/// What the jobs share.
struct Shared {
    record: Record,
    under_way: BTreeSet<&'static str>,
    bad: u64,
}

/// Runs the campaign.
///
/// # Errors
/// A run was not good.
pub fn run(wanted: &Wanted) -> Result<()> {
    let is_wanted = |it: &&Profile| {
        wanted.members.is_none_or(|members| members == it.members)
            && match wanted.only.is_empty() {
                true => it.name != BY_NAME,
                false => wanted.only.iter().any(|name| name == it.name),
            }
    };
    let chosen: Vec<&'static Profile> = PROFILES.iter().filter(is_wanted).collect();
    if chosen.is_empty() {
        let names: Vec<&str> = PROFILES.iter().map(|it| it.name).collect();
        bail!("no such profile; there are {}", names.join(", "));
    }
    let build = match &wanted.programs {
        Some(folder) => Build::copy(folder)?,
        None => {
            let arguments: Vec<_> = chosen.iter().flat_map(|profile| profile.words).collect();
            tools::build_release(TOOL, &arguments)?;
            Build::copy(&target_folder().join("release"))?
        }
    };
    let shared = Mutex::new(Shared {
        record: Record::read()?,
        under_way: BTreeSet::new(),
        bad: 0,
    });
    let until = Instant::now() + Duration::from_secs(60 * wanted.minutes);
    std::thread::scope(|scope| {
        let job = || work(wanted, &build, &chosen, &shared, until);
        let jobs: Vec<_> = (0..wanted.jobs.max(1)).map(|_| scope.spawn(job)).collect();
        let mut ended = jobs.into_iter().map(|job| job.join());
        ended.try_for_each(|it| it.unwrap_or_else(|_| bail!("a job panicked")))
    })?;
    let bad = shared
        .into_inner()
        .unwrap_or_else(PoisonError::into_inner)
        .bad;
    // Also what somebody added by hand, as of a run that was not begun from here.
    Record::read()?.write()?;
    std::fs::remove_dir_all(&build.programs).context("remove the copied programs")?;
    ensure!(
        bad == 0,
        "{bad} runs were not good: see docs/proof/campaigns.md"
    );
    Ok(())
}

fn work(
    wanted: &Wanted,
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
                .filter(|it| !shared.under_way.contains(it.name));
            let Some(next) = free.min_by_key(|it| shared.record.of(it.name).0) else {
                return Ok(());
            };
            let seed = shared.record.of(next.name).1 + 1;
            shared.under_way.insert(next.name);
            (*next, seed)
        };
        let run = one(wanted, build, profile, seed)?;
        let is_good = run["good"] == true;
        println!(
            "{}, seed {seed}: {}; {} faults, {} rows, {} missing, {}",
            profile.name,
            if is_good { "good" } else { "NOT GOOD" },
            run["faults"],
            run["rows"],
            run["missing"],
            run["repeat"].as_str().unwrap_or_default()
        );
        if is_good && profile.name == SHOWN {
            std::fs::copy(
                folder(profile, seed).join("report.html"),
                repository().join(SHOWN_AT),
            )
            .context("keep a run's page")?;
        }
        let mut shared = lock();
        shared.under_way.remove(profile.name);
        shared.bad += u64::from(!is_good);
        shared.record.add(run)?;
    }
    Ok(())
}

/// Where a run leaves its histories.
fn folder(profile: &Profile, seed: u64) -> PathBuf {
    target_folder().join(format!("chaos/campaign/{}-{seed}", profile.name))
}

/// One run in a folder of its own; its line for the record.
fn one(wanted: &Wanted, build: &Build, profile: &Profile, seed: u64) -> Result<Value> {
    let folder = folder(profile, seed);
    std::fs::create_dir_all(&folder).context("make the run's folder")?;
    let seconds = 60 * wanted.each;
    let program = build.programs.join(TOOL);
    let mut command: Command = root::command(&program.to_string_lossy());
    root::use_memory(&mut command);
    command
        .args(["--seed", &seed.to_string()])
        .args(["--seconds", &seconds.to_string()])
        .args(["--pause-ms", &wanted.pause_ms.to_string()])
        .args(profile.words)
        .arg("--folder")
        .arg(&folder);
    let log = std::fs::File::create(folder.join("said.txt")).context("make the run's log")?;
    command
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log)
        .current_dir(repository());
    let ended = command.status().context("start cluster-jepsen")?;
    Ok(line(build, profile, seed, &folder, ended.success()))
}

/// What is kept of a run; of one whose harness failed, its last words.
fn line(build: &Build, profile: &Profile, seed: u64, folder: &Path, has_passed: bool) -> Value {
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
                last_words(&folder.join("said.txt")).into(),
            );
        }
    }
    line
}

/// Violations, or the last line.
fn last_words(log: &PathBuf) -> String {
    let said = std::fs::read_to_string(log).unwrap_or_default();
    let is_finding = |line: &&str| {
        ["VIOLAT", "TOO LITTLE", "harness failure"]
            .iter()
            .any(|word| line.contains(word))
    };
    let found: Vec<&str> = said.lines().filter(is_finding).take(3).collect();
    let text = match found.is_empty() {
        true => said.lines().last().unwrap_or_default().to_owned(),
        false => found.join("; "),
    };
    text.chars().take(400).collect()
}

impl Build {
    fn copy(from: &Path) -> Result<Self> {
        let programs = target_folder().join(format!("chaos/programs-{}", std::process::id()));
        std::fs::create_dir_all(&programs).context("make the folder of programs")?;
        for name in tools::PROGRAMS.iter().chain([&TOOL]) {
            std::fs::copy(from.join(name), programs.join(name))
                .with_context(|| format!("copy {name}"))?;
        }
        let mut ask = Command::new("git");
        ask.args(["describe", "--always", "--dirty"])
            .current_dir(repository());
        let answer = ask.output().map(|it| it.stdout).unwrap_or_default();
        let commit = String::from_utf8_lossy(&answer).trim().to_owned();
        Ok(Self { programs, commit })
    }
}
