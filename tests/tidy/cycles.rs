//! Sibling modules must not import each other in a cycle, at any depth.
//!
//! A module may use items of its parent. Imports of a directory's files count as the directory's,
//! except in the directories that only group their modules by subject.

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

/// Directories whose modules are at different heights: a feature's state is below `ClusterState`,
/// and its rules are above. The backup library's `legacy` lies between the parts of `blocks` and of
/// `restore`. These modules are compared with each other and with the top level.
const GROUPS: &str = "api blocks cluster features features/* legacy reconcile restore";

pub type Module = Vec<String>;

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
pub fn imports(module: &[String], source: &str) -> Vec<Module> {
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

/// Whether `path` begins with `pattern`, in which `*` stands for any one module.
pub fn is_within(path: &[String], pattern: &str) -> bool {
    let mut segments = path.iter();
    let mut parts = pattern.split('/');
    parts.all(|part| segments.next().is_some_and(|it| part == "*" || it == part))
}

/// The number of segments that name the outermost module of `path` which is not a group.
fn depth_below_groups(path: &[String]) -> usize {
    let groups = GROUPS.split(' ').filter(|group| is_within(path, group));
    let depths = groups.map(|group| group.split('/').count());
    depths.max().unwrap_or(0) + 1
}

/// Each set of modules that import each other.
fn cycles(sources: &BTreeMap<Module, String>) -> BTreeSet<String> {
    let mut edges: BTreeMap<Module, BTreeSet<Module>> = BTreeMap::new();
    for (module, source) in sources {
        for mut target in imports(module, source) {
            while !target.is_empty() && !sources.contains_key(&target) {
                target.pop();
            }
            if let Some(common) = module.iter().zip(&target).position(|(from, to)| from != to) {
                let compared = |path: &[String]| -> Module {
                    let depth = depth_below_groups(path).max(common + 1);
                    path.iter().take(depth).cloned().collect()
                };
                let from = edges.entry(compared(module)).or_default();
                from.insert(compared(&target));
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
        let names: Vec<String> = members.iter().map(|path| path.join("/")).collect();
        (!names.is_empty()).then(|| names.join(" "))
    };
    edges.keys().filter_map(cycle_of).collect()
}

/// The module that `file` defines, unless it is a crate root, a binary or a module's tests.
pub fn module_of(file: &Path, root: &str) -> Option<Module> {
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
                .map(|cycle| format!("{root}: {cycle}")),
        );
    }
    assert!(
        found.is_empty(),
        "move the shared items to a lower module: {found:#?}"
    );
}

fn cycles_among(sources: &[(&str, &str)]) -> Vec<String> {
    let sources = sources.iter().map(|(path, source)| {
        let module = path.split('/').map(str::to_owned).collect();
        (module, (*source).to_owned())
    });
    cycles(&sources.collect()).into_iter().collect()
}

#[test]
fn a_cycle_through_nested_and_grouped_imports_is_found() {
    let found = |last: &str| {
        cycles_among(&[
            ("a", "use self::b::B;"),
            ("a/b", "use super::{Parent, c::{self, C as D}};"),
            ("a/c", ""),
            ("a/c/inner", "fn f() { super::super::d::g() }"),
            ("a/d", last),
        ])
    };
    assert_eq!(found("use crate::a::b::B;"), ["a/b a/c a/d"]);
    assert!(found("use super::Parent; // crate::a::b::B").is_empty());
}

#[test]
fn a_cycle_through_the_parts_of_a_feature_is_found() {
    let found = |state: &str| {
        cycles_among(&[
            (
                "cluster/state",
                "use crate::features::sites::state::SiteState;",
            ),
            (
                "features/sites/leader",
                "use crate::cluster::state::ClusterState;",
            ),
            ("features/sites/state", ""),
            ("features/sites/state/report", state),
        ])
    };
    assert!(found("").is_empty());
    assert_eq!(
        found("use super::super::leader::Rule;"),
        ["cluster/state features/sites/leader features/sites/state"]
    );
}
