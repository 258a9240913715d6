//! `cargo xtask test` and `cargo xtask check`.

use std::fs;
use std::process::{Command, ExitCode, Stdio};

use anyhow::{Context, Result};
use clap::Args;

use crate::nextest::{self, Counts};
use crate::phases::{self, Phases};
use crate::run::{cargo, repository, run};
use crate::selection::{self, DEFAULT_SCENARIOS};
use crate::setup::{self, Need};
use crate::targets::{self, Test};
use crate::{dist, image, lints, majors, previous, root, tools};

/// The prefix of the tests that install the RPM.
const RPM_TESTS: &str = "install::rpm::";

/// Options of `cargo xtask test`.
#[derive(Args, Default)]
pub struct Options {
    /// Run every scenario, the long site campaigns, the upgrades from every release, and the PostgreSQL tests on every major version.
    #[arg(long)]
    all: bool,
    /// Run only this test target, or the tests whose name contains this text, without lints. Needs root only if they do. Repeatable.
    #[arg(long, value_name = "NAME")]
    only: Vec<String>,
    /// Arguments for `cargo nextest run`, such as `--no-capture`.
    #[arg(last = true)]
    nextest: Vec<String>,
}

/// Runs the selected tests and prints `N passed, N failed`.
pub fn test(options: &Options) -> ExitCode {
    phases::report(|phases| {
        if options.only.is_empty() {
            test_set(options, phases)
        } else {
            test_only(options, phases)
        }
    })
}

/// Runs the lints and the tests that need neither root nor external software.
pub fn check() -> ExitCode {
    phases::report(|phases| {
        let tests = lint_and_build(phases)?;
        let selected: Vec<_> = tests.iter().filter(|test| !test.is_privileged).collect();
        phases.run("tests", || {
            run_unprivileged(&Options::default(), &selected, &tests)
        })
    })
}

/// Installs what the default set needs, or what `all` tests need.
pub fn setup(all: bool) -> Result<()> {
    install_with_linters(all, &selection::listed(&read_list()?))
}

fn test_set(options: &Options, phases: &mut Phases) -> Option<Counts> {
    phases.record(root::require())?;
    let list = phases.record(read_list())?;
    let listed = selection::listed(&list);
    // Installation mostly waits for the network and the disk, and the build needs none of it.
    let mut background = Phases::default();
    let tests = std::thread::scope(|scope| {
        scope.spawn(|| {
            background.run("installation", || {
                install_with_linters(options.all, &listed)
            })
        });
        lint_and_build(phases)
    });
    phases.add_concurrent(background);
    let tests = tests?;
    phases.run("shellcheck", dist::check_scripts);
    phases.run("ansible-lint", check_ansible);
    phases.run("ruff", lints::check_python);
    phases.run("eslint", lints::check_javascript);
    phases.run("javac", lints::check_java);
    phases.run("book", crate::book::build);
    // Also with `--all`, so that it cannot pass where the default set would fail.
    let declared = phases.record(targets::declared())?;
    phases.record(selection::check_default(&tests, &listed, &declared));
    let is_selected = |test: &&Test| options.all || selection::is_default(test, &listed);
    let selected: Vec<_> = tests.iter().filter(is_selected).collect();
    run_as_root(options, &selected, &tests, phases)
}

fn test_only(options: &Options, phases: &mut Phases) -> Option<Counts> {
    let tests = phases.run("build", targets::build)?;
    let selected = phases.record(selection::only(&options.only, &tests))?;
    let privileged = selected.iter().filter(|test| test.is_privileged);
    let names: Vec<_> = privileged.map(|test| test.name.as_str()).collect();
    let Some(first) = names.first() else {
        return phases.run("tests", || run_unprivileged(options, &selected, &tests));
    };
    phases.record(root::require().with_context(|| format!("could not run {first}")))?;
    phases.run("installation", || install(options.all, &names))?;
    run_as_root(options, &selected, &tests, phases)
}

fn read_list() -> Result<String> {
    fs::read_to_string(repository().join(DEFAULT_SCENARIOS))
        .with_context(|| format!("could not read {DEFAULT_SCENARIOS}"))
}

fn lint_and_build(phases: &mut Phases) -> Option<Vec<Test>> {
    phases.run("rustfmt", || run(cargo(&["fmt", "--all", "--check"])));
    phases.run("clippy", || tools::clippy(&["--quiet", "--", "-Dwarnings"]));
    let tests = phases.run("build", targets::build)?;
    phases.run("doc tests", || {
        run(cargo(&["test", "--workspace", "--doc", "--quiet"]))
    });
    Some(tests)
}

/// Lints the Ansible role and its playbooks.
fn check_ansible() -> Result<()> {
    let mut lint = Command::new("ansible-lint");
    lint.args(["--offline", "--strict"])
        .current_dir(repository().join("config/ansible"))
        // Ansible refuses a non-blocking stdin, and any encoding but UTF-8.
        .stdin(Stdio::null())
        .env("LC_ALL", "C.UTF-8");
    run(lint)
}

fn install_with_linters(all: bool, names: &[&str]) -> Result<()> {
    install(all, names)?;
    setup::install(&[Need::ApplicationLinters])
}

/// Installs the common software, and what only some scenarios need: `all`, or those in `names`.
fn install(all: bool, names: &[&str]) -> Result<()> {
    setup::install_for_tests()?;
    for (prefix, need) in [
        ("drivers::", Need::Jdbc),
        ("majors::postgres_14_", Need::Major(14)),
        ("install::", Need::Packaging),
        ("install::", Need::Image),
        ("install::addresses::", Need::Debian13Image),
        ("install::endpoint::", Need::Debian13Image),
        ("install::tutorial::", Need::Debian13Image),
        ("install::package::debian_13", Need::Debian13Image),
        (RPM_TESTS, Need::Rpmbuild),
        ("install::upgrade::", Need::Debian13Image),
        ("install::upgrade::faults::", Need::Major(14)),
        ("install::package::lintian", Need::Lintian),
    ] {
        if all || names.iter().any(|name| name.starts_with(prefix)) {
            setup::install(&[need])?;
        }
    }
    Ok(())
}

fn nextest_command(options: &Options, selected: &[&Test], tests: &[Test]) -> Command {
    let filter = targets::without_entry_points(&selection::filter(selected, tests));
    let mut command = nextest::command(&["run", "--run-ignored=all", "-E", &filter]);
    command.args(targets::ALL).args(&options.nextest);
    command
}

/// Runs tests as the current user. Without nextest they run one at a time, and nothing is installed.
fn run_unprivileged(options: &Options, selected: &[&Test], tests: &[Test]) -> Result<Counts> {
    if nextest::is_installed() {
        return nextest::run(nextest_command(options, selected, tests), "default");
    }
    let mut counts = Counts::default();
    for test in selected {
        let mut command = test.command();
        command.args(&options.nextest);
        match run(command) {
            Ok(()) => counts.passed += 1,
            Err(error) => {
                eprintln!("xtask: {error:#}");
                counts.failed += 1;
            }
        }
    }
    Ok(counts)
}

/// If the package or a release cannot be built, its tests fail and the others still run.
fn run_as_root(
    options: &Options,
    selected: &[&Test],
    tests: &[Test],
    phases: &mut Phases,
) -> Option<Counts> {
    let mut command = nextest_command(options, selected, tests);
    command.env("MATRIARCH_OBJECT_STORE", setup::object_store());
    for image in [image::NATIVE, image::DEBIAN_13] {
        command.env(image.variable, image.root_folder());
    }
    if !options.all && std::env::var_os("MATRIARCH_PG_BINS").is_none() {
        command.env(
            "MATRIARCH_PG_BINS",
            phases.record(majors::default_servers())?,
        );
    }
    if selected
        .iter()
        .any(|test| test.name.starts_with("install::"))
    {
        let package = phases.run("Debian package", dist::test_package);
        command.envs(package.map(|path| (dist::PACKAGE_VARIABLE, path)));
    }
    if selected.iter().any(|test| test.name.starts_with(RPM_TESTS)) {
        let rpms = phases.run("RPM", dist::test_rpms);
        command.envs(rpms.map(|paths| (dist::RPMS_VARIABLE, paths)));
    }
    for (version, commit) in previous::RELEASES {
        if selected
            .iter()
            .any(|test| previous::is_needed(version, test))
        {
            let variable = format!("MATRIARCH_PROGRAMS_{version}");
            let name = format!("release {}", version.replace('_', "."));
            let folder = phases.run(&name, || previous::binaries(commit, &variable));
            command.envs(folder.map(|path| (variable, path)));
        }
    }
    root::run_tests_as_root(&mut command);
    let profile = if options.all { "all" } else { "default" };
    phases.run("tests", || nextest::run(command, profile))
}
