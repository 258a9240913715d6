//! Checks that the switches for `cargo xtask mutants` are confined and cannot reach a release.

use std::path::{Path, PathBuf};

use crate::{read, repository, rust_files};

/// The file that defines the mutants.
const MUTANTS: &str = "daemon/guard/src/mutants.rs";

/// The product tests for each mutant exactly once.
#[test]
fn each_mutant_is_checked_exactly_once_in_product_code() {
    let list = read(Path::new(MUTANTS));
    let (_, variants) = list.split_once("pub enum Mutant {").expect("the list");
    let names: Vec<&str> = variants
        .lines()
        .take_while(|line| *line != "}")
        .filter_map(|line| line.trim().strip_suffix(','))
        .collect();
    assert!(names.len() > 8, "{names:?}");
    let is_product = |file: &&PathBuf| {
        let places = [
            "daemon/postgres/src",
            "daemon/src",
            "daemon/guard/src",
            "daemon/core/src",
            "ctl/src",
        ];
        places.iter().any(|place| file.starts_with(place)) && *file != Path::new(MUTANTS)
    };
    let files = rust_files();
    let product: String = files
        .iter()
        .filter(is_product)
        .map(|file| read(file))
        .collect();
    let product: String = product.split_whitespace().collect();
    let mut wrong = Vec::new();
    for name in names {
        let named = product.matches(&format!("Mutant::{name}")).count();
        let asked = ["is_on", "instead"]
            .iter()
            .map(|ask| {
                product
                    .matches(&format!("mutants::{ask}(Mutant::{name}"))
                    .count()
            })
            .sum::<usize>();
        if (named, asked) != (1, 1) {
            wrong.push(format!(
                "{name}: named {named} times, asked for {asked} times"
            ));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
    assert!(
        !product.contains("feature=\"mutants\""),
        "only {MUTANTS} knows the feature"
    );
}

/// With the feature and without debug assertions it does not compile.
#[test]
fn mutants_do_not_compile_in_release_builds() {
    let folder = tempfile::tempdir().expect("a folder");
    let compile = |with_feature: bool, debug_assertions: &str| {
        // sudo does not pass on the user's `PATH`.
        let mut rustc =
            std::process::Command::new(Path::new(env!("CARGO")).with_file_name("rustc"));
        rustc.args([
            "--edition",
            "2024",
            "--crate-type",
            "lib",
            "--emit",
            "metadata",
        ]);
        rustc.arg("--out-dir").arg(folder.path());
        rustc.args(["-C", &format!("debug-assertions={debug_assertions}")]);
        if with_feature {
            rustc.args(["--cfg", "feature=\"mutants\""]);
        }
        let done = rustc
            .arg(repository().join(MUTANTS))
            .output()
            .expect("rustc");
        let stderr = String::from_utf8_lossy(&done.stderr).into_owned();
        (done.status.success(), stderr)
    };
    for (with_feature, debug_assertions) in [(false, "off"), (false, "on"), (true, "on")] {
        let (is_built, stderr) = compile(with_feature, debug_assertions);
        assert!(is_built, "{with_feature} {debug_assertions}: {stderr}");
    }
    let (is_built, stderr) = compile(true, "off");
    assert!(
        !is_built && stderr.contains("cannot be used in a release build"),
        "{stderr}"
    );
    let dist = read(Path::new("xtask/src/dist/mod.rs"));
    assert!(
        !dist.contains("feature"),
        "a release is built with the default features"
    );
}
