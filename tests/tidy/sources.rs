//! Conventions for source files.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use crate::{files, read, repository, rust_files};

/// File and directory names that do not describe their contents.
const VAGUE_NAMES: &[&str] = &["utils", "helpers", "common", "manager", "misc", "util"];

#[test]
fn every_file_has_a_module_comment() {
    let lacks_comment = |file: &&PathBuf| !read(file).starts_with("//!");
    let files = rust_files();
    let undocumented: Vec<_> = files.iter().filter(lacks_comment).collect();
    assert!(undocumented.is_empty(), "no //! header: {undocumented:#?}");
}

/// The maximum number of lines in a product file, excluding its tests.
const LONGEST_FILE: usize = 500;

pub fn is_product(file: &Path) -> bool {
    let of_tests = |part: &str| part == "tests" || part == "sim" || part.ends_with("tests.rs");
    ["daemon", "ctl", "proto", "xtask"]
        .iter()
        .any(|top| file.starts_with(top))
        && !file.iter().any(|part| of_tests(&part.to_string_lossy()))
}

/// Counts the lines before the inline test module. Product code can follow a `mod tests;`.
pub fn lines_outside_tests(source: &str) -> usize {
    let lines: Vec<&str> = source.lines().collect();
    let begins_tests = |pair: &[&str]| {
        pair[0] == "#[cfg(test)]" && pair[1].starts_with("mod ") && pair[1].ends_with('{')
    };
    let tests = lines.windows(2).position(begins_tests);
    tests.unwrap_or(lines.len())
}

#[test]
fn the_checks_see_all_product_code() {
    let source = "#[cfg(test)]\nmod tests;\nfn product() {}\n#[cfg(test)]\nmod inline {\n}\n";
    assert_eq!(lines_outside_tests(source), 3);
    let nested = |file: &PathBuf| file.starts_with("daemon/backup/src/restore/target");
    assert!(rust_files().iter().any(nested));
}

#[test]
fn product_files_are_short() {
    let files = rust_files();
    let long: BTreeSet<String> = files
        .iter()
        .filter(|file| is_product(file))
        .filter(|file| lines_outside_tests(&read(file)) > LONGEST_FILE)
        .map(|file| file.display().to_string())
        .collect();
    assert!(
        long.is_empty(),
        "split these files by responsibility: {long:?}"
    );
}

#[test]
fn file_names_are_descriptive() {
    let is_vague = |file: &PathBuf| {
        file.iter().any(|part| {
            let part = Path::new(part)
                .file_stem()
                .unwrap_or_default()
                .to_string_lossy()
                .into_owned();
            VAGUE_NAMES.contains(&part.as_str())
        })
    };
    let empty: Vec<_> = rust_files().into_iter().filter(is_vague).collect();
    assert!(
        empty.is_empty(),
        "name these files for their contents: {empty:?}"
    );
}

#[test]
fn sources_do_not_reference_the_development_machine() {
    let root = repository().display().to_string();
    let home = std::env::var("HOME").unwrap_or_default();
    let mut forbidden = vec![root, format!("..{}shared", '/')];
    // A home directory such as /root is not specific to a machine.
    if home.matches('/').count() > 1 {
        forbidden.push(home);
    }
    let mut wrong = Vec::new();
    for file in files() {
        let text = read(&file);
        for name in forbidden.iter().filter(|name| text.contains(name.as_str())) {
            wrong.push(format!("{}: {name}", file.display()));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

/// The harness reaps orphans by name, so it must be told which of those processes a test waits for.
#[test]
fn the_backup_tool_is_run_through_the_harness() {
    let own = Path::new("tests").join("tidy");
    let wrong: Vec<_> = rust_files()
        .into_iter()
        .filter(|file| !file.starts_with(&own))
        .filter(|file| {
            let text = read(file);
            text.contains("backup_program()") && text.contains(".output()")
        })
        .collect();
    assert!(wrong.is_empty(), "use `orphans::output` in {wrong:?}");
}

#[test]
fn unfinished_work_cites_an_issue() {
    let (todo, fix) = (["TO", "DO"].concat(), ["FIX", "ME"].concat());
    let mut wrong = Vec::new();
    for file in rust_files() {
        for (number, line) in read(&file).lines().enumerate() {
            let is_numbered = line
                .split_once(&todo)
                .is_some_and(|(_, rest)| rest.starts_with("(#") || rest.starts_with(" #"));
            let is_open = line.contains(&todo) && !is_numbered;
            if is_open || line.contains(&fix) {
                wrong.push(format!("{}:{}", file.display(), number + 1));
            }
        }
    }
    assert!(wrong.is_empty(), "an issue number is missing: {wrong:?}");
}

#[test]
fn automation_is_rust() {
    let is_script = |file: &PathBuf| {
        file.extension()
            .is_some_and(|end| end == "sh" || end == "py")
            || file.starts_with("scripts")
    };
    let mut scripts: Vec<_> = files().into_iter().filter(is_script).collect();
    // These are not automation: they test the Python drivers.
    scripts.retain(|file| !file.starts_with("tests/harness/applications/programs"));
    // Part of the packages, whose managers run only shell scripts.
    scripts.retain(|file| !file.ends_with("config/scriptlets.sh"));
    assert!(scripts.is_empty(), "move to xtask/: {scripts:?}");
}
