//! Checks that no test file and no feature is left out of the test runs.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use crate::{read, rust_files};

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

#[test]
fn every_scenario_module_is_in_the_default_set() {
    let path = ".config/default-scenarios.txt";
    let list = read(Path::new(path));
    let module = |file: PathBuf| {
        let top = file.strip_prefix("tests/scenarios").ok()?.iter().next()?;
        Some(format!("{}::", top.to_str()?.trim_end_matches(".rs")))
    };
    let mut modules: BTreeSet<_> = files_with_tests().filter_map(module).collect();
    assert!(modules.contains("install::"), "{modules:?}");
    modules.retain(|module| !list.lines().any(|line| line.starts_with(module)));
    assert!(
        modules.is_empty(),
        "add one scenario of each to {path}: {modules:?}"
    );
}
