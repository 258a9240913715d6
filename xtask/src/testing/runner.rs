//! Prepares what a selection of tests needs, and runs it.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result};

use super::{Options, needs, selection};
use crate::nextest::{self, Outcome};
use crate::phases::Phases;
use crate::run::run;
use crate::setup::{self, Need};
use crate::targets::{self, Test};
use crate::{cache, dist, majors, previous, root};

/// Names the servers of the target `postgres`. Without it, that uses the distribution's.
const SERVERS_VARIABLE: &str = "MATRIARCH_PG_BINS";

/// Runs batches of tests. A package or a release is built once, for the first batch that needs it.
pub struct Runner<'a> {
    options: &'a Options,
    tests: &'a [Test],
    /// The variables that name what has been built; `None` after a failure.
    built: BTreeMap<String, Option<OsString>>,
}

impl<'a> Runner<'a> {
    /// `tests` are all that were built.
    pub fn new(options: &'a Options, tests: &'a [Test]) -> Self {
        let built = BTreeMap::new();
        Runner {
            options,
            tests,
            built,
        }
    }

    /// Runs `selected`, as root if any of them needs that.
    pub fn run(&mut self, selected: &[&Test], phases: &mut Phases) -> Option<Vec<Outcome>> {
        let privileged = selected.iter().find(|test| test.is_privileged);
        if let Some(first) = privileged {
            let context = || format!("could not run {}", first.name);
            phases.record(root::require().with_context(context))?;
            self.prepare(selected, phases);
        } else if !nextest::is_installed() {
            return phases.run("tests", || Ok(self.run_singly(selected)));
        }
        let mut command = self.command(selected);
        if privileged.is_some() {
            root::run_tests_as_root(&mut command);
        }
        let profile = if self.options.all { "all" } else { "default" };
        phases.run("tests", || nextest::run(command, profile))
    }

    /// If something cannot be installed or built, its tests fail and the others still run.
    fn prepare(&mut self, selected: &[&Test], phases: &mut Phases) {
        let privileged = selected.iter().filter(|test| test.is_privileged);
        let needs = needs::of(privileged.map(|test| test.id()));
        phases.run("installation", || install(&needs));
        if self.options.all && selected.iter().any(|test| test.binary == "postgres") {
            // A pass on fewer versions must not be recorded.
            let servers = phases
                .run("installation", every_server)
                .unwrap_or_else(|| "not-installed".into());
            self.built
                .insert(SERVERS_VARIABLE.to_owned(), Some(servers));
        }
        let mut build = |variable: &str, phase: &str, make: &dyn Fn() -> Result<OsString>| {
            let entry = self.built.entry(variable.to_owned());
            entry.or_insert_with(|| phases.run(phase, make));
        };
        if needs.contains(&Need::Packaging) {
            let make = || Ok(dist::test_package()?.into());
            build(dist::PACKAGE_VARIABLE, "Debian package", &make);
        }
        if needs.contains(&Need::Rpmbuild) {
            build(dist::RPMS_VARIABLE, "RPM", &dist::test_rpms);
        }
        for (version, commit) in previous::RELEASES {
            if selected
                .iter()
                .any(|test| previous::is_needed(version, test))
            {
                let variable = format!("{}_{version}", dist::PROGRAMS_VARIABLE);
                let make = || Ok(previous::binaries(commit, &variable)?.into());
                build(&variable, "earlier releases", &make);
            }
        }
    }

    fn command(&self, selected: &[&Test]) -> Command {
        let filter = targets::without_entry_points(&selection::filter(selected, self.tests));
        let mut command = nextest::command(&["run", "--run-ignored=all", "-E", &filter]);
        command.args(targets::ALL).args(&self.options.nextest);
        // A test runs in its package's directory, so the paths must be absolute.
        command.env(cache::VARIABLE, cache::folder());
        command.envs(dist::other_binaries().map(|path| (dist::PROGRAMS_VARIABLE, path)));
        for (variable, value) in &self.built {
            command.envs(value.iter().map(|value| (variable, value)));
        }
        command
    }

    /// Runs unprivileged tests one at a time, so that nothing has to be installed.
    fn run_singly(&self, selected: &[&Test]) -> Vec<Outcome> {
        let run_one = |test: &&Test| {
            let (mut command, began) = (test.command(), Instant::now());
            command.args(&self.options.nextest);
            let result = run(command).inspect_err(|error| eprintln!("xtask: {error:#}"));
            Outcome {
                test: test.id(),
                has_passed: result.is_ok(),
                seconds: began.elapsed().as_secs_f64(),
            }
        };
        selected.iter().map(run_one).collect()
    }
}

/// Installs `needs` and nextest.
pub fn install(needs: &[Need]) -> Result<()> {
    setup::install(needs).and(nextest::install())
}

fn every_server() -> Result<OsString> {
    let servers: Result<Vec<_>> = majors::TESTED.into_iter().map(majors::fetch).collect();
    Ok(std::env::join_paths(servers?)?)
}
