//! Chooses which tests run.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};

use crate::previous;
use crate::targets::Test;

/// Lists the scenarios of the default test set.
pub const DEFAULT_SCENARIOS: &str = ".config/default-scenarios.txt";

/// The names in the text of [`DEFAULT_SCENARIOS`].
pub fn listed(list: &str) -> Vec<&str> {
    let lines = list.lines().map(str::trim);
    lines
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
        .collect()
}

/// Whether a test is in the default set, which omits the scenarios that are not `listed`, the long
/// campaigns, and the tests for which an earlier release would have to be built.
pub fn is_default(test: &Test, listed: &[&str]) -> bool {
    match test.binary.as_str() {
        "scenarios" => listed.contains(&test.name.as_str()),
        "campaigns" => !test.name.contains("::long::"),
        _ => !previous::RELEASES
            .iter()
            .any(|(version, _)| previous::is_needed(version, test)),
    }
}

/// Fails if a listed scenario does not exist, or the default set has no test of one of `targets`.
pub fn check_default(tests: &[Test], listed: &[&str], targets: &[String]) -> Result<()> {
    let default = || tests.iter().filter(|test| is_default(test, listed));
    for name in listed {
        ensure!(
            default().any(|test| test.binary == "scenarios" && test.name == *name),
            "{DEFAULT_SCENARIOS} lists a scenario that does not exist: {name}"
        );
    }
    for target in targets {
        ensure!(
            default().any(|test| test.binary == *target),
            "the default set runs no test of the target {target}"
        );
    }
    Ok(())
}

/// For each pattern, the test target of that name, or else the tests whose name contains it.
///
/// # Errors
/// A pattern matches nothing.
pub fn only<'a>(patterns: &[String], tests: &'a [Test]) -> Result<Vec<&'a Test>> {
    let binaries: BTreeSet<&String> = tests.iter().map(|test| &test.binary).collect();
    let matches = |pattern: &String, test: &Test| {
        if binaries.contains(pattern) {
            test.binary == *pattern
        } else {
            test.name.contains(pattern)
        }
    };
    for pattern in patterns {
        ensure!(
            tests.iter().any(|test| matches(pattern, test)),
            "no test or test target matches `{pattern}`"
        );
    }
    let is_wanted = |test: &&Test| patterns.iter().any(|pattern| matches(pattern, test));
    Ok(tests.iter().filter(is_wanted).collect())
}

/// The nextest filter for `selected`. For each binary it names the selected tests or the others,
/// whichever are fewer, because Linux limits the length of an argument.
pub fn filter(selected: &[&Test], tests: &[Test]) -> String {
    let binaries: BTreeSet<_> = selected.iter().map(|test| &test.binary).collect();
    let term = |binary: &String| {
        let (wanted, others): (Vec<&Test>, Vec<&Test>) = tests
            .iter()
            .filter(|test| test.binary == *binary)
            .partition(|test| selected.iter().any(|chosen| std::ptr::eq(*chosen, *test)));
        if others.is_empty() {
            return format!("binary(={binary})");
        }
        let (operator, named) = if wanted.len() <= others.len() {
            ('&', wanted)
        } else {
            ('-', others)
        };
        let names: Vec<_> = named
            .iter()
            .map(|test| format!("test(={})", test.name))
            .collect();
        format!("(binary(={binary}) {operator} ({}))", names.join(" | "))
    };
    Vec::from_iter(binaries.into_iter().map(term)).join(" | ")
}

#[cfg(test)]
mod tests {
    use super::{Test, check_default, filter, is_default, listed, only};

    fn tests() -> [Test; 6] {
        [
            ("scenarios", "fencing::kill"),
            ("scenarios", "fencing::freeze"),
            ("scenarios", "majors::postgres_14"),
            ("postgres", "rewind::works"),
            ("upgrade", "rolling::from_0_2_0"),
            ("campaigns", "sites::long::disasters"),
        ]
        .map(|(binary, name)| Test {
            binary: binary.to_owned(),
            name: name.to_owned(),
            ..Test::default()
        })
    }

    #[test]
    fn the_default_set_has_only_listed_scenarios_and_needs_no_release() {
        let (tests, listed) = (tests(), listed("# Fencing\n\nfencing::kill\n"));
        let selected: Vec<_> = tests
            .iter()
            .filter(|test| is_default(test, &listed))
            .collect();
        assert_eq!(
            filter(&selected, &tests),
            "binary(=postgres) | (binary(=scenarios) & (test(=fencing::kill)))"
        );
    }

    #[test]
    fn every_listed_name_must_be_a_scenario() {
        for name in ["fencing::kil", "rewind::works"] {
            let error = check_default(&tests(), &["fencing::kill", name], &[]).unwrap_err();
            assert!(error.to_string().ends_with(name), "{error}");
        }
    }

    #[test]
    fn every_target_must_run_by_default() {
        let check = |target: &str| check_default(&tests(), &[], &[target.to_owned()]);
        assert!(check("postgres").is_ok());
        assert!(check("upgrade").is_err());
        assert!(check("never_built").is_err());
    }

    #[test]
    fn every_pattern_must_match_a_target_or_a_test() {
        let tests = tests();
        let selected = only(&["postgres".into(), "fencing::".into()], &tests).unwrap();
        assert_eq!(
            filter(&selected, &tests),
            "binary(=postgres) | (binary(=scenarios) - (test(=majors::postgres_14)))"
        );
        assert!(only(&["postgres".into(), "typo".into()], &tests).is_err());
    }
}
