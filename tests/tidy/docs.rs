//! Checks that the documentation refers to files and tests that exist.

use std::collections::BTreeSet;
use std::path::Path;

use crate::{files, read, repository, rust_files};

/// Returns the link anchor of a heading.
fn anchor(heading: &str) -> String {
    let kept = heading.trim().to_lowercase();
    let kept = kept.replace(' ', "-");
    let is_kept = |letter: &char| letter.is_alphanumeric() || "-_".contains(*letter);
    kept.chars().filter(is_kept).collect()
}

/// Returns the targets of the relative links in a page.
fn links(page: &str) -> Vec<&str> {
    let after = page.split("](").skip(1);
    let targets = after.filter_map(|rest| rest.split(')').next());
    targets.filter(|item| !item.contains("://")).collect()
}

#[test]
fn relative_links_resolve() {
    assert_eq!(
        links("a [b](c.md#d) [e](https://f) [g](h)"),
        ["c.md#d", "h"]
    );
    assert_eq!(anchor(" What `k` is, and why"), "what-k-is-and-why");
    let mut wrong = Vec::new();
    let pages = files().into_iter();
    for page in pages.filter(|item| item.extension().is_some_and(|item| item == "md")) {
        let text = read(&page);
        for link in links(&text) {
            let (file, heading) = link.split_once('#').unwrap_or((link, ""));
            let folder = page.parent().unwrap_or(Path::new(""));
            let there = match file {
                "" => page.clone(),
                file => folder.join(file),
            };
            let is_there = repository().join(&there).exists();
            let has_heading = || {
                let lines = read(&there);
                let mut headings = lines.lines().filter(|line| line.starts_with('#'));
                headings.any(|line| anchor(line.trim_start_matches('#')) == heading)
            };
            if !is_there || !heading.is_empty() && !has_heading() {
                wrong.push(format!("{}: {link}", page.display()));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn every_page_is_in_the_summary() {
    let summary = read(Path::new("docs/SUMMARY.md"));
    let mut listed = links(&summary);
    listed.push("SUMMARY.md");
    let files = files();
    let in_docs = files.iter().filter_map(|it| it.strip_prefix("docs").ok());
    let pages = in_docs.filter(|it| it.extension().is_some_and(|end| end == "md"));
    let is_missing = |page: &&Path| !listed.iter().any(|link| Path::new(link) == *page);
    let missing: Vec<_> = pages.filter(is_missing).collect();
    assert!(missing.is_empty(), "docs/SUMMARY.md lacks {missing:#?}");
}

#[test]
fn paths_in_the_code_map_exist() {
    let map = read(Path::new("ARCHITECTURE.md"));
    assert!(map.contains("##"), "there is no ARCHITECTURE.md");
    let mut gone = Vec::new();
    for name in map.split('`').skip(1).step_by(2) {
        let is_path = name.contains('/')
            && !name.starts_with('/')
            && name
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "/._-".contains(c));
        let top = name.split('/').next().unwrap_or_default();
        // Only paths that begin in this repository: `8008/primary` is not one.
        if is_path && repository().join(top).exists() && !repository().join(name).exists() {
            gone.push(name.to_owned());
        }
    }
    assert!(
        gone.is_empty(),
        "named in ARCHITECTURE.md and gone: {gone:?}"
    );
}

/// Hazards that must each have a row with a test.
const HAZARDS: &[&str] = &[
    "X1", "X2", "X3", "X4", "X5", "X6", "X7", "X8", "X9", "X10", "X11", "X12", "X13", "X14", "X15",
    "X16", "X17", "X18", "X19", "X20", "X21", "X22", "X23", "X24", "X25", "X26", "X27", "X28",
];

/// Returns the names of all test functions.
fn names_of_tests() -> BTreeSet<String> {
    let mut tests = BTreeSet::new();
    for file in rust_files() {
        let text = read(&file);
        let lines: Vec<&str> = text.lines().map(str::trim).collect();
        for (number, line) in lines.iter().enumerate() {
            let is_test = lines[..number]
                .iter()
                .rev()
                .take_while(|before| before.starts_with("#[") || before.starts_with("///"))
                .any(|before| before.starts_with("#[test]") || before.starts_with("#[tokio::test"));
            let name = line
                .trim_start_matches("async ")
                .strip_prefix("fn ")
                .and_then(|rest| rest.split(['(', '<']).next());
            if let (true, Some(name)) = (is_test, name) {
                tests.insert(name.to_owned());
            }
            let macros = ["from_each_release!(", "step!("];
            let generated = macros.iter().find_map(|name| line.strip_prefix(name));
            tests.extend(generated.map(|rest| rest.trim_end_matches(");").to_owned()));
        }
    }
    tests
}

#[test]
fn every_hazard_is_covered_by_existing_tests() {
    let page = read(Path::new("docs/internals/hazards.md"));
    let tests = names_of_tests();
    let mut wrong = Vec::new();
    for row in page.lines().filter(|line| line.starts_with('|')) {
        let last = row.trim_end_matches('|').rsplit('|').next();
        let named: Vec<&str> = last
            .unwrap_or_default()
            .split('`')
            .skip(1)
            .step_by(2)
            .collect();
        let is_heading = row.starts_with("| code") || row.starts_with("| situation");
        if named.is_empty() && !is_heading && !row.starts_with("|-") {
            wrong.push(format!("no test: {row}"));
        }
        let is_gone = |name: &&&str| !tests.contains(**name);
        wrong.extend(
            named
                .iter()
                .filter(is_gone)
                .map(|item| format!("gone: {item}")),
        );
    }
    let has_row = |code: &&&str| page.contains(&format!("\n| {code} |"));
    let silent = HAZARDS.iter().filter(|code| !has_row(code));
    wrong.extend(silent.map(|code| format!("no row: {code}")));
    assert!(wrong.is_empty(), "docs/internals/hazards.md: {wrong:#?}");
}
