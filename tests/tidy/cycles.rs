//! Sibling modules must not import each other in a cycle, at any depth.
//!
//! A module may use items of its parent. Imports of a directory's files count as the directory's.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use crate::{read, rust_files};

const CRATES: &[&str] = &[
    "ctl/src",
    "daemon/backup/src",
    "daemon/core/src",
    "daemon/guard/src",
    "daemon/host/src",
    "daemon/postgres/src",
    "daemon/src",
];

/// The cycles that remain, with the reason.
const KNOWN: &[(&str, &str)] = &[
    (
        "daemon/core/src/decide: explain leader",
        "explain forecasts by running the leader's rules, which report what explain computes",
    ),
    (
        "daemon/core/src/model: backup cluster operations replication settings site",
        "ClusterState contains the types of each subject, whose functions read ClusterState",
    ),
];

type Module = Vec<String>;

/// Expands a `use` tree such as `a::{b, c::d}` into its paths.
fn expand(tree: &str) -> Vec<Module> {
    let segments = |path: &str| -> Module {
        let words = path
            .split("::")
            .filter_map(|segment| segment.split_whitespace().next());
        words.map(str::to_owned).collect()
    };
    let Some((prefix, group)) = tree.split_once('{') else {
        return vec![segments(tree)];
    };
    let mut depth = 0;
    let group = group.rsplit_once('}').map_or(group, |(inside, _)| inside);
    let elements = group.split(|c| {
        depth += i32::from(c == '{') - i32::from(c == '}');
        c == ',' && depth == 0
    });
    let paths = elements.flat_map(expand);
    paths
        .map(|path| [segments(prefix), path].concat())
        .collect()
}

/// The paths that `source`, the code of `module`, names through `crate::` or `super::`.
fn imports(module: &[String], source: &str) -> Vec<Module> {
    let product = source.split("#[cfg(test)]\nmod tests {").next();
    let lines = product.unwrap_or_default().lines();
    let code: Vec<&str> = lines.filter_map(|line| line.split("//").next()).collect();
    let code = code.join("\n");
    let starts = code
        .match_indices("crate::")
        .chain(code.match_indices("super::"));
    let mut found = Vec::new();
    for (at, _) in starts.filter(|(at, _)| !code[..*at].ends_with(':')) {
        let is_use = code[..at].ends_with("use ");
        let mut rest = code[at..].split(|c: char| {
            if is_use {
                c == ';'
            } else {
                !c.is_alphanumeric() && c != '_' && c != ':'
            }
        });
        for path in expand(rest.next().unwrap_or_default()) {
            let mut target = module.to_vec();
            for segment in path {
                match segment.as_str() {
                    "crate" => target.clear(),
                    "super" => drop(target.pop()),
                    _ => target.push(segment),
                }
            }
            found.push(target);
        }
    }
    found
}

/// Each set of siblings that import each other, as `parent: first second …`.
fn cycles(sources: &BTreeMap<Module, String>) -> BTreeSet<String> {
    let mut edges: BTreeMap<Module, BTreeSet<Module>> = BTreeMap::new();
    for (module, source) in sources {
        for target in imports(module, source) {
            let depth = module.iter().zip(&target).position(|(from, to)| from != to);
            if let Some(depth) = depth.filter(|depth| sources.contains_key(&target[..=*depth])) {
                let from = edges.entry(module[..=depth].to_vec()).or_default();
                from.insert(target[..=depth].to_vec());
            }
        }
    }
    let reachable = |start: &Module| {
        let (mut seen, mut next) = (BTreeSet::new(), vec![start.clone()]);
        while let Some(module) = next.pop() {
            let targets = edges.get(&module).into_iter().flatten();
            next.extend(targets.filter(|to| seen.insert((*to).clone())).cloned());
        }
        seen
    };
    let cycle_of = |module: &Module| {
        let mut members = reachable(module);
        members.retain(|other| reachable(other).contains(module));
        let names: Vec<&str> = members.iter().map(|path| &*path[path.len() - 1]).collect();
        let parent = module[..module.len() - 1].join("/");
        (!names.is_empty()).then(|| format!("{parent}: {}", names.join(" ")))
    };
    edges.keys().filter_map(cycle_of).collect()
}

/// The module that `file` defines, unless it is a crate root, a binary or a module's tests.
fn module_of(file: &Path, root: &str) -> Option<Module> {
    let path = file
        .strip_prefix(root)
        .ok()?
        .to_str()?
        .strip_suffix(".rs")?;
    let is_excluded = ["lib", "main"].contains(&path)
        || path.starts_with("bin/")
        || path.split('/').any(|part| part == "tests");
    let segments = path.trim_end_matches("/mod").split('/');
    (!is_excluded).then(|| segments.map(str::to_owned).collect())
}

#[test]
fn sibling_modules_form_no_cycles() {
    let (files, mut found) = (rust_files(), BTreeSet::new());
    for root in CRATES {
        let source = |file: &Path| Some((module_of(file, root)?, read(file)));
        let sources: BTreeMap<_, _> = files.iter().filter_map(|file| source(file)).collect();
        assert!(!sources.is_empty(), "{root} has no modules");
        found.extend(
            cycles(&sources)
                .iter()
                .map(|cycle| format!("{root}/{cycle}")),
        );
    }
    let known: BTreeSet<String> = KNOWN.iter().map(|(cycle, _)| (*cycle).to_owned()).collect();
    assert_eq!(found, known, "move the shared items to a lower module");
}

#[test]
fn a_cycle_through_nested_and_grouped_imports_is_found() {
    let found = |last: &str| {
        let sources = [
            ("a", "use self::b::B;"),
            ("a/b", "use super::{Parent, c::{self, C as D}};"),
            ("a/c", ""),
            ("a/c/inner", "fn f() { super::super::d::g() }"),
            ("a/d", last),
        ];
        let sources = sources.map(|(path, source)| {
            let module = path.split('/').map(str::to_owned).collect();
            (module, source.to_owned())
        });
        cycles(&sources.into())
    };
    assert_eq!(found("use crate::a::b::B;"), ["a: b c d".to_owned()].into());
    assert!(found("use super::Parent; // crate::a::b::B").is_empty());
}
