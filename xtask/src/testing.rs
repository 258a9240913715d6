//! `cargo xtask test` and `cargo xtask check`.

use std::fs;
use std::process::ExitCode;

use anyhow::{Context, Result};
use clap::Args;

use crate::nextest::{self, Counts};
use crate::run::{cargo, repository, run};
use crate::selection::{self, DEFAULT_SCENARIOS};
use crate::{dist, image, majors, previous, root, setup};

/// Options of `cargo xtask test`.
#[derive(Args)]
pub struct Options {
    /// Run every scenario, the long site campaigns, the upgrades from every release, and the PostgreSQL tests on every major version.
    #[arg(long)]
    all: bool,
    /// Run only this test target, or the tests whose name contains this text, without lints. Repeatable.
    #[arg(long, value_name = "NAME")]
    only: Vec<String>,
    /// Arguments for `cargo nextest run`, such as `--no-capture`.
    #[arg(last = true)]
    nextest: Vec<String>,
}

/// The cargo commands that check what nextest does not.
const CHECKS: &[&[&str]] = &[
    &["fmt", "--all", "--check"],
    &[
        "clippy",
        "--workspace",
        "--all-targets",
        "--quiet",
        "--",
        "-Dwarnings",
    ],
    &["test", "--workspace", "--doc", "--quiet"],
];

/// Runs the selected tests and prints `N passed, N failed`.
pub fn test(options: &Options) -> ExitCode {
    if let Err(error) = root::require() {
        return report(Err(error), Vec::new());
    }
    // Installation mostly waits for the network and the disk, and the checks need none of it.
    let (installed, mut errors) = std::thread::scope(|scope| {
        let checks = options.only.is_empty().then(|| scope.spawn(run_checks));
        let installed = setup::install_for_tests();
        let errors = checks.map(|checks| checks.join().expect("the checks do not panic"));
        (installed, errors.unwrap_or_default())
    });
    if let Err(error) = installed {
        return report(Err(error), errors);
    }
    if options.only.is_empty() {
        errors.extend(dist::check_scripts().err());
        errors.extend(check_ansible().err());
    }
    let counts = run_tests(options, &mut errors);
    report(counts, errors)
}

/// Runs the lints and the tests that need neither root nor external software.
pub fn check() -> ExitCode {
    let errors = run_checks();
    let counts = nextest::install().and_then(|()| {
        let command = nextest::command(&["run", "--workspace", "-E", selection::UNPRIVILEGED]);
        nextest::run(command, "default")
    });
    report(counts, errors)
}

/// Lints the Ansible role and its playbooks.
fn check_ansible() -> Result<()> {
    let mut lint = std::process::Command::new("ansible-lint");
    lint.args(["--offline", "--strict"])
        .current_dir(repository().join("config/ansible"))
        // Ansible refuses a non-blocking stdin, and any encoding but UTF-8.
        .stdin(std::process::Stdio::null())
        .env("LC_ALL", "C.UTF-8");
    run(lint)
}

fn run_checks() -> Vec<anyhow::Error> {
    CHECKS
        .iter()
        .filter_map(|arguments| run(cargo(arguments)).err())
        .collect()
}

fn run_tests(options: &Options, errors: &mut Vec<anyhow::Error>) -> Result<Counts> {
    let filter = filter(options)?;
    let mut command = nextest::command(&["run", "--workspace", "-E", &filter]);
    command.args(&options.nextest);
    command.env("MATRIARCH_OBJECT_STORE", setup::object_store());
    if !options.all && std::env::var_os("MATRIARCH_PG_BINS").is_none() {
        command.env(
            "MATRIARCH_PG_BINS",
            std::env::join_paths(majors::default_servers()?)?,
        );
    }
    let tests = nextest::list(&filter)?;
    if tests.iter().any(|test| test.name.starts_with("install::")) {
        // Without these the installation tests fail, and the others still run.
        for (variable, built) in [
            (dist::PACKAGE_VARIABLE, dist::test_package()),
            (image::VARIABLE, image::build()),
        ] {
            match built {
                Ok(path) => {
                    command.env(variable, path);
                }
                Err(error) => errors.push(error),
            }
        }
    }
    if tests.iter().any(|test| test.name.starts_with("drivers::")) {
        // Without them the driver tests fail, and the others still run.
        errors.extend(setup::install(&[setup::Need::Jdbc]).err());
    }
    // A version that cannot be fetched fails the run, and the other tests still run.
    errors.extend(majors::fetch_extra(options.all, &tests).err());
    for (version, commit) in previous::RELEASES {
        let mut upgrades = tests.iter().filter(|test| test.binary == "upgrade");
        if !upgrades.any(|test| test.name.contains(&format!("from_{version}"))) {
            continue;
        }
        let variable = format!("MATRIARCH_PROGRAMS_{version}");
        // Without the binaries the upgrade tests fail, and the others still run.
        match previous::binaries(commit, &variable) {
            Ok(folder) => {
                command.env(variable, folder);
            }
            Err(error) => errors.push(error),
        }
    }
    root::run_tests_as_root(&mut command);
    nextest::run(command, if options.all { "all" } else { "default" })
}

fn filter(options: &Options) -> Result<String> {
    let tests = nextest::list("all()")?;
    if !options.only.is_empty() {
        return selection::only(&options.only, &tests);
    }
    let list = fs::read_to_string(repository().join(DEFAULT_SCENARIOS))
        .with_context(|| format!("could not read {DEFAULT_SCENARIOS}"))?;
    // `--all` validates the list too, so that it cannot pass where the default set would fail.
    let default_set = selection::default_set(&list, &tests)?;
    Ok(if options.all {
        "all()".to_owned()
    } else {
        default_set
    })
}

/// Prints the totals. Each step that failed outside nextest counts as one failed test.
fn report(counts: Result<Counts>, mut errors: Vec<anyhow::Error>) -> ExitCode {
    let mut counts = counts.unwrap_or_else(|error| {
        errors.push(error);
        Counts::default()
    });
    for error in errors {
        eprintln!("xtask: {error:#}");
        counts.failed += 1;
    }
    println!("{} passed, {} failed", counts.passed, counts.failed);
    if counts.failed == 0 {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}
