//! Builds and runs the developer tools: simulation, demo, benchmarks and chaos.

use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context as _, Result};

use crate::run::{capture_stdout, cargo, repository, run, target_folder};
use crate::setup::{self, Need};
use crate::{Simulate, dist, image, previous, root};

/// The binaries of a release.
pub const PROGRAMS: &[&str] = &[
    "clusterd",
    "clusterd-guard",
    "clusterctl",
    "clusterd-backup",
];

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
    run(command)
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
    match tool {
        "bench-failover" => needs.extend([Need::LibpqHeaders, Need::Haproxy]),
        "bench-roles" => needs.extend([Need::LibpqHeaders, Need::RecentPatroni]),
        "bench-backup" => needs.extend([Need::Pgbackrest, Need::SeaweedFs]),
        "bench-upgrade" => needs.extend([Need::Major(17), Need::Major(18)]),
        "bench-applications" => needs.push(Need::Debian13Image),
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

/// Installs what `tool` needs for `arguments`, and builds it and the product in the release profile.
pub fn build_release(tool: &str, arguments: &[impl AsRef<str>]) -> Result<()> {
    setup::install(&needs(tool, arguments))?;
    build("release", tool)
}

/// Builds `tool` in the release profile and runs it as root.
pub fn release_tool(tool: &str, arguments: &[String]) -> Result<()> {
    build_release(tool, arguments)?;
    let mut command = built_tool("release", tool);
    command.args(arguments);
    run(command)
}

/// Runs a campaign on a package of the debug binaries.
pub fn on_package(tool: &str, arguments: &[String]) -> Result<()> {
    setup::install(&needs(tool, arguments))?;
    build("dev", tool)?;
    let mut command = built_tool("debug", tool);
    command.env(dist::PACKAGE_VARIABLE, dist::test_package()?);
    command.env(image::NATIVE.variable, image::NATIVE.root_folder());
    command.args(arguments);
    root::use_memory(&mut command);
    run(command)
}

/// Runs the application benchmark on the package in `MATRIARCH_PACKAGE`, or else on one of the
/// release binaries.
pub fn bench_applications(arguments: &[String]) -> Result<()> {
    let tool = "bench-applications";
    build_release(tool, arguments)?;
    let mut command = built_tool("release", tool);
    if std::env::var_os(dist::PACKAGE_VARIABLE).is_none() {
        command.env(dist::PACKAGE_VARIABLE, release_package()?);
    }
    command.env(image::DEBIAN_13.variable, image::DEBIAN_13.root_folder());
    command.args(arguments);
    run(command)
}

fn release_package() -> Result<PathBuf> {
    let mut dist = cargo(&["xtask", "dist", "--allow-changes", "--binaries"]);
    dist.arg(target_folder().join("release"));
    let printed = capture_stdout(dist)?;
    let packages = printed.lines().filter(|line| line.ends_with(".deb"));
    let package = packages.map(PathBuf::from).find(|path| path.is_file());
    package.context("`cargo xtask dist` printed no package")
}

fn built_tool(profile: &str, tool: &str) -> Command {
    let (binary, subcommand) = binary_of(tool);
    let path = target_folder().join(profile).join(binary);
    let mut command = root::command(&path.to_string_lossy());
    command.args(subcommand).current_dir(repository());
    command
}

/// Measures an idle cluster with the `dist` binaries, which are optimized for size and are cheaper
/// to wake.
pub fn bench_idle(seconds: u64, preset: &str, beside_release: bool) -> Result<()> {
    let tool = "bench-failover";
    setup::install(&[Need::Postgres, Need::Hosts])?;
    build("release", tool)?;
    let programs = dist::build()?;
    let arguments = [
        "--only-idle",
        "--idle",
        &seconds.to_string(),
        "--preset",
        preset,
    ];
    let mut command = built_tool("release", tool);
    command.args(arguments).env("MATRIARCH_PROGRAMS", programs);
    if beside_release {
        command.arg("--beside").arg(previous::latest_as_shipped()?);
    }
    run(command)
}

#[cfg(test)]
mod tests {
    use super::{Need, needs};

    #[test]
    fn chaos_installs_only_what_its_arguments_need() {
        let extra = |arguments: &[&str]| needs("cluster-jepsen", arguments).split_off(2);
        assert_eq!(extra(&["--folder", "store", "--control", "plain"]), []);
        assert_eq!(extra(&["--control=patroni"]), [Need::RecentPatroni]);
        assert_eq!(
            extra(&["--major", "18", "--fault=lying-store", "--router"]),
            [Need::Major(18), Need::ObjectStore, Need::Haproxy]
        );
    }
}
