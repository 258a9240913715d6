//! Features have the same names in every crate, and the core's parts of a feature are layered.

use std::path::Path;

use crate::cycles::{imports, is_within, module_of};
use crate::{read, rust_files};

/// The crates that have features. The core is the first.
const CRATES: [&str; 3] = ["daemon/core/src", "daemon/src", "ctl/src"];

/// In the core, what the modules that match the first pattern may import: only the patterns after
/// it. `~` is the importing module's own feature.
const ALLOWED: &[(&str, &str)] = &[
    ("base", "base legacy/schedules"),
    ("features/*/state", "base features/~/state"),
];

/// In the core, `apply` does not depend on decisions, so that it stays the same for stored commands.
const APPLY: [&str; 2] = ["cluster/apply", "features/*/apply"];
const DECISIONS: [&str; 6] = [
    "cluster/leader",
    "cluster/member",
    "cluster/reason",
    "cluster/view",
    "features/*/leader",
    "features/*/member",
];

/// Calls `is_forbidden` with each module of the core and each path that it imports.
fn forbidden_imports(is_forbidden: impl Fn(&[String], &[String]) -> bool) -> Vec<String> {
    let mut found = Vec::new();
    for file in rust_files() {
        let Some(module) = module_of(&file, CRATES[0]) else {
            continue;
        };
        let mut targets = imports(&module, &read(&file));
        targets.retain(|target| is_forbidden(&module, target));
        let describe = |target: &Vec<String>| format!("{}: {}", file.display(), target.join("::"));
        found.extend(targets.iter().map(describe));
    }
    found
}

#[test]
fn the_state_of_a_feature_imports_only_the_base() {
    let found = forbidden_imports(|module, target| {
        let mut rules = ALLOWED.iter();
        rules.any(|(importers, allowed)| {
            let feature = module.get(1).map_or("", String::as_str);
            let mut allowed = allowed.split(' ');
            is_within(module, importers)
                && !allowed.any(|pattern| is_within(target, &pattern.replace('~', feature)))
        })
    });
    assert!(found.is_empty(), "{found:#?}");
}

#[test]
fn apply_imports_no_decision() {
    let found = forbidden_imports(|module, target| {
        APPLY.iter().any(|it| is_within(module, it))
            && DECISIONS.iter().any(|it| is_within(target, it))
    });
    assert!(found.is_empty(), "{found:#?}");
}

#[test]
fn every_feature_is_named_in_the_code_map() {
    let map = read(Path::new("ARCHITECTURE.md"));
    let mut unknown = Vec::new();
    for root in CRATES {
        for module in rust_files().iter().filter_map(|file| module_of(file, root)) {
            if let [features, name, ..] = &module[..]
                && features == "features"
                && !map.contains(&format!("`{name}`"))
            {
                unknown.push(format!("{root}/features/{name}"));
            }
        }
    }
    unknown.dedup();
    assert!(unknown.is_empty(), "ARCHITECTURE.md lacks {unknown:#?}");
}
