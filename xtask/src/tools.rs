//! Builds and runs the developer tools: simulation, demo, benchmarks and chaos.

use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};

use crate::results::LongRun;
use crate::run::{cargo, repository, run, target_folder};
use crate::setup::{self, Need};
use crate::{Simulate, dist, previous, root};

/// The binaries of a release.
pub const PROGRAMS: &[&str] = &[
    "clusterd",
    "clusterd-guard",
    "clusterctl",
    "clusterd-backup",
];

/// The number of schedules that a release needs.
const RELEASE_SEEDS: u64 = 100_000;

/// The command that runs them, as the record of results names it.
pub fn long_simulation() -> String {
    format!("sim --seeds {RELEASE_SEEDS}")
}

/// The arguments of `health` that a release needs.
const WHOLE_PRODUCT: [&str; 3] = ["--whole-product", "--for", "2h"];

/// The command that runs them, as the record of results names it.
pub fn whole_product() -> String {
    format!("health {}", WHOLE_PRODUCT.join(" "))
}

/// Formats the code and applies clippy's fixes.
pub fn fix() -> Result<()> {
    run(cargo(&["fmt", "--all"]))?;
    clippy(&["--fix", "--allow-dirty", "--allow-staged"])
}

/// Runs clippy on every target. The second run adds those with `test = false`.
pub fn clippy(arguments: &[&str]) -> Result<()> {
    for targets in ["--all-targets", "--test=*"] {
        let mut clippy = cargo(&["clippy", "--workspace", targets]);
        clippy.args(arguments);
        run(clippy)?;
    }
    Ok(())
}

/// Runs the simulation on one seed or on a range of seeds.
pub fn simulate(options: &Simulate) -> Result<()> {
    let mut command = cargo(&["test", "--release", "-p", "cluster-core", "--test", "sim"]);
    command.args(["--", "runner::campaign::campaign", "--exact"]);
    command.args(["--ignored", "--nocapture"]);
    command.env("SIM_MODE", &options.mode);
    command.env("SIM_FIRST", options.first.to_string());
    command.env("SIM_SEEDS", options.seeds.to_string());
    if let Some(seed) = options.seed {
        command.env("SIM_SEED", seed.to_string());
    }
    if options.openraft {
        command.env("SIM_OPENRAFT", "1");
    }
    if let Some(jobs) = options.jobs {
        command.env("SIM_JOBS", jobs.to_string());
    }
    if let Some(mutant) = &options.mutant {
        command.env("SIM_MUTANT", mutant);
    }
    // The test runs in a different working directory, so paths must be absolute.
    for (variable, path) in [("SIM_KEEP", &options.keep), ("SIM_CASE", &options.case)] {
        if let Some(path) = path {
            command.env(variable, std::path::absolute(path)?);
        }
    }
    let is_special = options.openraft || options.mutant.is_some() || options.case.is_some();
    // A resumed run may have begun on other sources.
    let is_resumed = options.keep.as_ref().is_some_and(|file| file.exists());
    if options.seeds < RELEASE_SEEDS || options.mode != "all" || is_special || is_resumed {
        return run(command);
    }
    let mut long_run = LongRun::begin()?;
    let result = run(command);
    long_run.record(&long_simulation(), result.is_ok())?;
    result
}

/// Runs `clusterctl demo` from an unoptimized build of the shipped binaries.
pub fn demo(kill_primary: bool, backup: bool, preset: &str) -> Result<()> {
    setup::install(&[Need::Postgres])?;
    let mut build = cargo(&["build", "--profile", "demo", "--workspace"]);
    for program in PROGRAMS {
        build.args(["--bin", program]);
    }
    run(build)?;
    let mode = if kill_primary {
        "--kill-primary"
    } else {
        "--keep"
    };
    let mut command = Command::new(target_folder().join("demo/clusterctl"));
    command.args(["demo", mode, "--preset", preset]);
    command.args(backup.then_some("--backup"));
    // Replace this process, so that after Ctrl-C the shell waits for the clean-up.
    Err(command.exec()).context("could not start clusterctl")
}

/// What `tool` needs when it runs with `arguments`.
fn needs(tool: &str, arguments: &[impl AsRef<str>]) -> Vec<Need> {
    let mut needs = vec![Need::Postgres, Need::Hosts];
    let is_whole_product = arguments.iter().any(|it| it.as_ref() == WHOLE_PRODUCT[0]);
    match tool {
        "health" if is_whole_product => needs.extend([
            Need::Packaging,
            Need::Debian13Image,
            Need::Major(17),
            Need::Major(18),
            Need::ObjectStore,
        ]),
        "bench-failover" => needs.extend([Need::LibpqHeaders, Need::Haproxy]),
        "bench-roles" => needs.extend([Need::LibpqHeaders, Need::RecentPatroni]),
        "bench-backup" => needs.extend([Need::Pgbackrest, Need::SeaweedFs]),
        "bench-upgrade" => needs.extend([Need::Major(17), Need::Major(18)]),
        "bench-applications" => needs.extend([Need::Packaging, Need::Debian13Image]),
        "bench-calls" => needs.extend([Need::Packaging, Need::Debian13Image, Need::Major(18)]),
        "health" | "sites" => needs.extend([Need::Packaging, Need::Image]),
        _ => {}
    }
    let mut words = arguments
        .iter()
        .flat_map(|argument| argument.as_ref().splitn(2, '='))
        .peekable();
    while let Some(flag) = words.next() {
        needs.extend(match (flag, words.peek().copied()) {
            ("--interrupt", _) => Some(Need::ObjectStore),
            ("--archiver", Some("pgbackrest")) => Some(Need::Pgbackrest),
            ("hosts", _) => Some(Need::Faketime),
            ("--router", _) => Some(Need::Haproxy),
            ("--control", Some("patroni")) => Some(Need::RecentPatroni),
            ("--major", Some(major)) => major.parse().ok().map(Need::Major),
            ("--menu" | "--fault", Some(name)) if name.ends_with("store") => {
                Some(Need::ObjectStore)
            }
            _ => None,
        });
    }
    needs
}

/// The binary that provides `tool`, and the subcommand that selects it.
fn binary_of(tool: &str) -> (&str, Option<&str>) {
    match tool {
        "cluster-jepsen" => (tool, None),
        _ => ("cluster-tools", Some(tool)),
    }
}

fn build(profile: &str, tool: &str) -> Result<()> {
    let mut build = cargo(&[
        "build",
        "--profile",
        profile,
        "--workspace",
        "--bin",
        binary_of(tool).0,
    ]);
    for program in PROGRAMS {
        build.args(["--bin", program]);
    }
    run(build)
}

/// Installs what `tool` needs for `arguments`, and returns a directory with it and the shipped binaries.
pub fn build_shipped(tool: &str, arguments: &[impl AsRef<str>]) -> Result<PathBuf> {
    setup::install(&needs(tool, arguments))?;
    dist::build_with_tool(binary_of(tool).0)
}

/// Runs a benchmark on the shipped binaries, as root.
pub fn benchmark(tool: &str, arguments: &[String]) -> Result<()> {
    let folder = build_shipped(tool, arguments)?;
    let mut command = built_tool(&folder, tool);
    if matches!(tool, "bench-applications" | "bench-calls") {
        command.env(dist::PACKAGE_VARIABLE, dist::package_of(&folder)?);
    }
    if tool == "bench-calls" {
        root::use_memory(&mut command);
    }
    command.args(arguments);
    run(command)
}

/// Builds `tool` in the release profile and runs it as root.
pub fn release_tool(tool: &str, arguments: &[String]) -> Result<()> {
    setup::install(&needs(tool, arguments))?;
    build("release", tool)?;
    let mut command = built_tool(&target_folder().join("release"), tool);
    command.args(arguments);
    run(command)
}

/// Runs a campaign on a package of the binaries under test.
pub fn on_package(tool: &str, arguments: &[String]) -> Result<()> {
    setup::install(&needs(tool, arguments))?;
    build("dev", tool)?;
    let mut command = built_tool(&target_folder().join("debug"), tool);
    command.env(dist::PACKAGE_VARIABLE, dist::test_package()?);
    command.args(arguments);
    root::use_memory(&mut command);
    run(command)
}

/// Runs the health campaign. A release's run of the whole product uses the shipped binaries, and is
/// recorded.
pub fn health(arguments: &[String]) -> Result<()> {
    if !is_release_run(arguments) {
        return on_package("health", arguments);
    }
    let mut long_run = LongRun::begin()?;
    let folder = build_shipped("health", arguments)?;
    let mut command = built_tool(&folder, "health");
    command.env(dist::PACKAGE_VARIABLE, dist::package_of(&folder)?);
    command.args(arguments);
    root::use_memory(&mut command);
    let result = run(command);
    long_run.record(&whole_product(), result.is_ok())?;
    result
}

/// Whether `arguments` run every kind of step of the whole product, for long enough.
fn is_release_run(arguments: &[impl AsRef<str>]) -> bool {
    let words = Vec::from_iter(arguments.iter().flat_map(|it| it.as_ref().splitn(2, '=')));
    let [mode, flag, length] = WHOLE_PRODUCT;
    let parse = |text: &str| humantime::parse_duration(text).ok();
    let is_long = |pair: &[&str]| pair[0] == flag && parse(pair[1]) >= parse(length);
    let is_partial = |word: &&str| ["--mix", "--dry-run", "--help", "-h"].contains(word);
    words.contains(&mode) && words.windows(2).any(is_long) && !words.iter().any(is_partial)
}

fn built_tool(folder: &Path, tool: &str) -> Command {
    let (binary, subcommand) = binary_of(tool);
    let path = folder.join(binary);
    let mut command = root::command(&path.to_string_lossy());
    command.args(subcommand).current_dir(repository());
    command
}

/// Measures an idle cluster.
pub fn bench_idle(seconds: u64, preset: &str, beside_release: bool) -> Result<()> {
    let seconds = seconds.to_string();
    let arguments = ["--only-idle", "--idle", &seconds, "--preset", preset];
    let mut arguments = arguments.map(str::to_owned).to_vec();
    if beside_release {
        let release = previous::latest_as_shipped()?;
        arguments.push(format!("--beside={}", release.display()));
    }
    benchmark("bench-failover", &arguments)
}

#[cfg(test)]
mod tests {
    use super::{Need, WHOLE_PRODUCT, is_release_run, needs};

    #[test]
    fn only_a_full_run_of_the_whole_product_counts_for_a_release() {
        assert!(is_release_run(&WHOLE_PRODUCT));
        let counts = |rest: &str| {
            let line = format!("--whole-product {rest}");
            is_release_run(&Vec::from_iter(line.split(' ')))
        };
        assert!(counts("--seed 7 --for=150min --keep-going"));
        for rest in [
            "--for 1h",
            "--steps 500",
            "--for 2h --dry-run",
            "--for 2h --mix=blip",
        ] {
            assert!(!counts(rest), "{rest}");
        }
    }

    #[test]
    fn chaos_installs_only_what_its_arguments_need() {
        let extra = |arguments: &[&str]| needs("cluster-jepsen", arguments).split_off(2);
        assert_eq!(extra(&["--folder", "store", "--control", "plain"]), []);
        assert_eq!(extra(&["hosts"]), [Need::Faketime]);
        assert_eq!(extra(&["--control=patroni"]), [Need::RecentPatroni]);
        assert_eq!(
            extra(&["--major", "18", "--fault=lying-store", "--router"]),
            [Need::Major(18), Need::ObjectStore, Need::Haproxy]
        );
    }
}
