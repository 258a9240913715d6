//! Chooses tests by name, and names them to nextest.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};

use crate::targets::Test;

/// For each pattern, the test target of that name, or else the tests whose name contains it.
///
/// # Errors
/// A pattern matches nothing.
pub fn only<'a>(patterns: &[String], tests: &'a [Test]) -> Result<Vec<&'a Test>> {
    let binaries: BTreeSet<&String> = tests.iter().map(|test| &test.binary).collect();
    let matches = |pattern: &String, test: &Test| {
        if binaries.contains(pattern) {
            test.binary == *pattern && !test.is_single_step()
        } else {
            test.name.contains(pattern) || test.id() == *pattern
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
    use super::{Test, filter, only};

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
