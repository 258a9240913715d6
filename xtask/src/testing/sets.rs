//! The fixed list that assigns tests to the test sets.

use anyhow::{Context, Result, ensure};

use crate::run::repository;
use crate::targets::Test;

const LIST: &str = ".config/test-sets.txt";

/// A test set. Each includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Set {
    /// `cargo xtask test`.
    Quick,
    /// `--ci`.
    Ci,
    /// `--all`.
    All,
}

/// The rows of [`LIST`]: a target, module or test, and the smallest set that has it.
pub struct Sets(Vec<(String, Set)>);

fn covers(path: &str, test: &str) -> bool {
    let rest = test.strip_prefix(path);
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with("::"))
}

impl Sets {
    /// Reads the list.
    pub fn read() -> Result<Sets> {
        let text = std::fs::read_to_string(repository().join(LIST));
        Sets::parse(&text.with_context(|| format!("could not read {LIST}"))?)
    }

    fn parse(text: &str) -> Result<Sets> {
        let mut rows = Vec::new();
        for (number, line) in (1..).zip(text.lines()) {
            let mut words = line
                .split('#')
                .next()
                .unwrap_or_default()
                .split_whitespace();
            let set = match words.next() {
                None => continue,
                Some("quick") => Some(Set::Quick),
                Some("ci") => Some(Set::Ci),
                Some("all") => Some(Set::All),
                Some(_) => None,
            };
            let row = words.nth(1).map(str::to_owned).zip(set);
            rows.push(row.with_context(|| {
                format!("{LIST}:{number}: expected `quick`, `ci` or `all`, seconds and a test")
            })?);
        }
        Ok(Sets(rows))
    }

    /// The paths that the list assigns to `set`. They are known before the tests are built.
    pub fn paths(&self, set: Set) -> impl Iterator<Item = &str> {
        let rows = self.0.iter().filter(move |row| row.1 <= set);
        rows.map(|row| row.0.as_str())
    }

    /// The tests of `set`. The most specific row applies.
    pub fn select<'a>(&self, set: Set, tests: &'a [Test]) -> Vec<&'a Test> {
        let smallest_set = |test: &Test| {
            let id = test.id();
            let rows = self.0.iter().filter(|row| covers(&row.0, &id));
            match rows.max_by_key(|row| row.0.len()) {
                Some(row) => row.1,
                None if test.is_privileged => Set::All,
                None => Set::Quick,
            }
        };
        let is_selected = |test: &&Test| !test.is_single_step() && smallest_set(test) <= set;
        tests.iter().filter(is_selected).collect()
    }

    /// Fails if a row names no test, or CI runs no test of one of `targets`.
    pub fn check(&self, tests: &[Test], targets: &[String]) -> Result<()> {
        let all = self.select(Set::All, tests);
        for (path, _) in &self.0 {
            let exists = all.iter().any(|test| covers(path, &test.id()));
            ensure!(exists, "{LIST} names no test with {path}");
        }
        let in_ci = self.select(Set::Ci, tests);
        for target in targets {
            let runs = in_ci.iter().any(|test| test.binary == *target);
            ensure!(runs, "CI runs no test of the target {target}");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tests() -> [Test; 6] {
        ["unit", "slow", "a::one", "a::two", "a::step::alone", "ab"].map(|name| Test {
            binary: "scenarios".to_owned(),
            name: name.to_owned(),
            is_privileged: name.starts_with('a'),
            ..Test::default()
        })
    }

    #[test]
    fn the_most_specific_row_applies_and_unlisted_tests_go_by_their_needs() {
        let text =
            "# Note\n\nquick 1 scenarios::a::one x\nci 2 scenarios::a\nall 3 scenarios::slow";
        let (sets, tests) = (Sets::parse(text).unwrap(), tests());
        let names = |set| Vec::from_iter(sets.select(set, &tests).iter().map(|it| &*it.name));
        assert_eq!(names(Set::Quick), ["unit", "a::one"]);
        assert_eq!(names(Set::Ci), ["unit", "a::one", "a::two"]);
        assert_eq!(names(Set::All), ["unit", "slow", "a::one", "a::two", "ab"]);
    }

    #[test]
    fn every_row_must_name_a_test_and_every_target_must_run_in_ci() {
        let check = |text, target: &str| Sets::parse(text)?.check(&tests(), &[target.to_owned()]);
        assert!(check("ci 1 scenarios::a", "scenarios").is_ok());
        assert!(check("ci 1 scenarios::a", "never_built").is_err());
        for text in [
            "ci 1 scenarios::a::on",
            "ci 1 scenarios::a::step",
            "all 1 scenarios",
            "ci scenarios",
        ] {
            assert!(check(text, "scenarios").is_err(), "{text}");
        }
    }
}
