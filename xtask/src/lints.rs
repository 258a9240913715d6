//! Runs the linters of every language in the repository.

use std::fs;
use std::process::{Command, Stdio};

use anyhow::{Context, Result};

use crate::phases::Phases;
use crate::run::{cargo, in_repository, repository, run, target_folder};
use crate::setup::Need;
use crate::{book, cache, dist, node, tools};

/// The Python package.
pub const RUFF: [&str; 1] = ["ruff==0.17.8"];

/// The jar file of the distribution's HikariCP.
pub const HIKARI: &str = "/usr/share/java/HikariCP.jar";
const PROGRAMS: &str = "tests/harness/applications/programs";

/// What [`others`] needs.
pub const NEEDS: [Need; 3] = [Need::Shellcheck, Need::Ansible, Need::ApplicationLinters];

/// Runs rustfmt and clippy.
pub fn rust(phases: &mut Phases) {
    phases.run("rustfmt", || run(cargo(&["fmt", "--all", "--check"])));
    phases.run("clippy", || tools::clippy(&["--quiet", "--", "-Dwarnings"]));
}

/// Checks the scripts, the Ansible role, the test applications and the manual.
pub fn others(phases: &mut Phases) {
    phases.run("shellcheck", dist::check_scripts);
    phases.run("ansible-lint", check_ansible);
    phases.run("ruff", check_python);
    phases.run("eslint", check_javascript);
    phases.run("javac", check_java);
    phases.run("rubocop", check_ruby);
    phases.run("phpcs", check_php);
    phases.run("book", book::build);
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

/// Runs Ruff's linter and checks the format.
fn check_python() -> Result<()> {
    for task in [&["check"][..], &["format", "--check"]] {
        let mut ruff = in_repository(cache::folder().join("ruff/bin/ruff"));
        ruff.args(task)
            .args(["--no-cache", "--config=.config/ruff.toml", PROGRAMS]);
        run(ruff)?;
    }
    Ok(())
}

/// Runs ESLint.
fn check_javascript() -> Result<()> {
    let mut eslint = node::program("eslint");
    eslint.args([
        "--config=.config/eslint.config.cjs",
        "--max-warnings=0",
        PROGRAMS,
    ]);
    run(eslint)
}

/// Runs RuboCop.
fn check_ruby() -> Result<()> {
    let mut rubocop = in_repository("rubocop");
    rubocop.args(["--config=.config/rubocop.yml", "--cache=false", PROGRAMS]);
    run(rubocop)
}

/// Runs PHP_CodeSniffer.
fn check_php() -> Result<()> {
    let mut phpcs = in_repository("phpcs");
    phpcs.args(["--standard=PSR12", "--extensions=php", PROGRAMS]);
    run(phpcs)
}

/// Compiles with every warning as an error.
fn check_java() -> Result<()> {
    let classes = std::path::absolute(target_folder().join("java-lint"))?;
    fs::create_dir_all(&classes)
        .with_context(|| format!("could not create {}", classes.display()))?;
    let mut javac = in_repository("javac");
    javac.args([
        "-Xlint:all",
        "-Werror",
        "--release",
        "17",
        "-cp",
        HIKARI,
        "-d",
    ]);
    javac
        .arg(classes)
        .arg(format!("{PROGRAMS}/HikariClient.java"));
    run(javac)
}
