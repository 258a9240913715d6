//! Checks that `cargo install` and the release provide the same binaries.

use std::collections::BTreeSet;
use std::fs;

use serde_json::Value;

use super::PACKAGES;
use super::contents::BINARIES;
use crate::run::{capture_stdout, cargo, repository};

/// The packages that the `cargo install` command of the installation page names.
fn documented_packages() -> BTreeSet<String> {
    let page = fs::read_to_string(repository().join("docs/install.md")).unwrap();
    let page = page.replace("\\\n", " ");
    let command = page
        .lines()
        .find_map(|line| line.trim().strip_prefix("cargo install "))
        .expect("docs/install.md has a `cargo install` command");
    let mut words = command.split_whitespace();
    let mut packages = BTreeSet::new();
    while let Some(word) = words.next() {
        if ["--git", "--root", "--target-dir"].contains(&word) {
            words.next();
        } else if !word.starts_with('-') {
            packages.insert(word.to_owned());
        }
    }
    packages
}

#[test]
fn the_documented_cargo_install_provides_exactly_the_shipped_binaries() {
    let documented = documented_packages();
    assert_eq!(documented, BTreeSet::from(PACKAGES.map(str::to_owned)));
    let metadata = cargo(&["metadata", "--no-deps", "--format-version", "1"]);
    let metadata: Value = serde_json::from_str(&capture_stdout(metadata).unwrap()).unwrap();
    let packages = metadata["packages"].as_array().unwrap().iter();
    let mut binaries: Vec<&str> = packages
        .filter(|package| documented.contains(package["name"].as_str().unwrap()))
        .flat_map(|package| package["targets"].as_array().unwrap())
        .filter(|target| target["kind"][0] == "bin" && target["required-features"].is_null())
        .map(|target| target["name"].as_str().unwrap())
        .collect();
    binaries.sort_unstable();
    assert_eq!(binaries, BINARIES);
}

/// The compatibility tests run them, and cargo builds a package's binaries only for its own
/// integration tests.
#[test]
fn plain_cargo_test_builds_the_shipped_binaries() {
    let metadata = cargo(&["metadata", "--no-deps", "--format-version", "1"]);
    let metadata: Value = serde_json::from_str(&capture_stdout(metadata).unwrap()).unwrap();
    for name in PACKAGES {
        let mut packages = metadata["packages"].as_array().unwrap().iter();
        let package = packages.find(|package| package["name"] == name).unwrap();
        let mut targets = package["targets"].as_array().unwrap().iter();
        assert!(
            targets.any(|target| target["kind"][0] == "test" && target["test"] == true),
            "{name} needs a test target without `test = false`"
        );
    }
}
