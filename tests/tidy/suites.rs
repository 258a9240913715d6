//! Checks that no test file and no feature is left out of the test runs.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use crate::{files, read, rust_files};

fn files_with_tests() -> impl Iterator<Item = PathBuf> {
    rust_files().into_iter().filter(|file| {
        let text = read(file);
        text.contains("#[test]") || text.contains("#[tokio::test")
    })
}

/// A package has few test binaries, so cargo does not discover a new file in `tests` by itself.
#[test]
fn every_test_file_is_compiled() {
    let files = rust_files();
    let is_declared = |file: &PathBuf| {
        let module = if file.ends_with("mod.rs") {
            file.parent().expect("a directory").to_owned()
        } else {
            file.with_extension("")
        };
        let name = module.file_name().expect("a name").to_string_lossy();
        let parents = ["main.rs", "mod.rs", "lib.rs"].map(|parent| module.with_file_name(parent));
        parents.iter().any(|parent| {
            parent == file
                || files.contains(parent) && read(parent).contains(&format!("mod {name};"))
        })
    };
    let orphans: Vec<_> = files_with_tests()
        .filter(|file| !file.iter().any(|part| part == "src") && !is_declared(file))
        .collect();
    assert!(orphans.is_empty(), "add a `mod` line for {orphans:?}");
}

const SETS: &str = ".config/test-sets.txt";

/// The seconds and the features of each row that belongs to one of `sets`.
fn rows(sets: &[&str]) -> Vec<(u32, Vec<String>)> {
    let row = |line: &str| {
        let mut words = line.split('#').next()?.split_whitespace();
        words.next().filter(|set| sets.contains(set))?;
        let seconds = words.next().and_then(|word| word.parse().ok()).expect(line);
        Some((seconds, words.skip(1).map(str::to_owned).collect()))
    };
    read(Path::new(SETS)).lines().filter_map(row).collect()
}

#[test]
fn the_feature_of_every_guide_is_tested_in_ci() {
    let tested: BTreeSet<_> = rows(&["quick", "ci"])
        .into_iter()
        .flat_map(|row| row.1)
        .collect();
    let guides = files()
        .into_iter()
        .filter(|file| file.starts_with("docs/guides"));
    let mut features: Vec<_> = guides
        .filter_map(|file| Some(file.file_stem()?.to_str()?.to_owned()))
        .collect();
    assert!(!features.is_empty());
    features.retain(|feature| !tested.contains(feature));
    assert!(features.is_empty(), "{SETS} has no test for {features:?}");
}

/// The rest of their 20 and 45 minutes is for the build, the linters and the unlisted tests.
#[test]
fn the_smaller_sets_keep_their_budgets() {
    for (sets, minutes) in [(&["quick"][..], 7), (&["quick", "ci"], 28)] {
        let seconds: u32 = rows(sets).iter().map(|row| row.0).sum();
        assert!(
            seconds <= 60 * minutes,
            "{sets:?} take {seconds} s; move a variant out of {SETS}"
        );
    }
}
