//! Chooses which tests run, as nextest filter expressions.

use anyhow::{Result, ensure};

use crate::nextest::Test;

/// Lists the scenarios of the default test set.
pub const DEFAULT_SCENARIOS: &str = ".config/default-scenarios.txt";

/// The tests that need neither root nor external software.
pub const UNPRIVILEGED: &str = "not kind(test) | package(cluster-core) | package(clusterctl) \
    | binary(tidy) | binary(compatibility) \
    | (package(clusterd) - binary(raft_store) - binary(guard_client) - binary(member_record))";

/// The tests that run by default without being listed: all but the scenarios, the long campaigns and
/// the upgrades from older releases than the latest, each of which would have to be built.
const UNLISTED: &str = "not (binary(scenarios) | package(cluster-jepsen) & test(/^long::/) \
    | binary(upgrade) & test(/^security::|from_0_1_0/))";

/// The default set: the scenarios in `list`, and the [`UNLISTED`] tests.
///
/// # Errors
/// A listed name is not a scenario in `tests`, so renaming a scenario cannot silently drop it.
pub fn default_set(list: &str, tests: &[Test]) -> Result<String> {
    let names = list
        .lines()
        .map(str::trim)
        .filter(|line| !line.is_empty() && !line.starts_with('#'));
    let (known, unknown): (Vec<_>, Vec<_>) = names.partition(|name| {
        tests
            .iter()
            .any(|test| test.binary == "scenarios" && test.name == *name)
    });
    ensure!(
        unknown.is_empty(),
        "{DEFAULT_SCENARIOS} lists scenarios that do not exist: {}",
        unknown.join(", ")
    );
    let mut terms = vec![UNLISTED.to_owned()];
    terms.extend(known.iter().map(|name| format!("test(={name})")));
    Ok(terms.join(" | "))
}

/// For each pattern, the test target of that name, or else the tests whose name contains it.
///
/// # Errors
/// A pattern matches nothing.
pub fn only(patterns: &[String], tests: &[Test]) -> Result<String> {
    let mut terms = Vec::new();
    for pattern in patterns {
        if tests.iter().any(|test| test.binary == *pattern) {
            terms.push(format!("binary(={pattern})"));
        } else {
            ensure!(
                tests.iter().any(|test| test.name.contains(pattern)),
                "no test or test target matches `{pattern}`"
            );
            terms.push(format!("test(~{pattern})"));
        }
    }
    Ok(terms.join(" | "))
}

#[cfg(test)]
mod tests {
    use super::{Test, UNLISTED, default_set, only};

    fn tests() -> [Test; 2] {
        [
            ("scenarios", "fencing::kill"),
            ("postgres", "rewind::works"),
        ]
        .map(|(binary, name)| Test {
            binary: binary.to_owned(),
            name: name.to_owned(),
        })
    }

    #[test]
    fn every_listed_name_must_be_a_scenario() {
        let filter = default_set("# Fencing\n\nfencing::kill\n", &tests()).unwrap();
        assert_eq!(filter, format!("{UNLISTED} | test(=fencing::kill)"));
        for name in ["fencing::kil", "rewind::works"] {
            let error = default_set(&format!("fencing::kill\n{name}"), &tests()).unwrap_err();
            assert!(error.to_string().ends_with(name), "{error}");
        }
    }

    #[test]
    fn every_pattern_must_match_a_target_or_a_test() {
        let filter = only(&["postgres".into(), "fencing::".into()], &tests()).unwrap();
        assert_eq!(filter, "binary(=postgres) | test(~fencing::)");
        assert!(only(&["postgres".into(), "typo".into()], &tests()).is_err());
    }
}
