//! Module layers and forbidden dependencies. ARCHITECTURE.md explains them.

use std::collections::BTreeSet;
use std::path::Path;

use crate::{read, rust_files};

/// The top-level modules of a crate, lowest first. A module may import only those before it, so
/// they cannot form a cycle. Modules joined by `+` are one layer, and `cycles` compares their parts.
const LAYERS: &[(&str, &str)] = &[
    ("daemon/core/src", "base features+cluster fuzz"),
    (
        "daemon/backup/src",
        "error progress format local codec storage wal unpack blocks restore mirror retention snapshot take verify",
    ),
    (
        "daemon/src",
        "sys peer fencing raft config reconcile+features+api runtime",
    ),
    (
        "ctl/src",
        "terminal exit units help_entry options client output context request local_daemon host features+installer container demo cli completions dispatch",
    ),
];

/// Crate roots and binaries, and `legacy`, which serves several layers.
const UNORDERED: [&str; 4] = ["lib", "main", "bin", "legacy"];

/// Paths that the files in a directory must not name, in addition to the layer order.
const FORBIDDEN: &[(&str, &str)] = &[
    (
        "daemon/core/src",
        "clusterd clusterd_guard cluster_proto tokio tracing rustix nix",
    ),
    (
        "daemon/guard/src",
        "cluster_core cluster_host cluster_proto tokio",
    ),
    ("daemon/host/src", "clusterd_guard cluster_proto tokio"),
    (
        "daemon/backup/src",
        "clusterd clusterd_guard cluster_proto openraft",
    ),
    (
        "daemon/pooler/src",
        "clusterd cluster_postgres clusterd_guard",
    ),
    ("proto/src", "cluster_core clusterd_guard"),
    ("daemon/src/sys", "cluster_postgres"),
    ("daemon/src/config", "cluster_proto"),
    (
        "daemon/src/fencing",
        "cluster_proto openraft crate::raft crate::peer",
    ),
    (
        "daemon/src/fencing/guard_client",
        "cluster_core cluster_postgres crate::config",
    ),
    ("daemon/postgres/src", "clusterd cluster_proto openraft"),
    ("daemon/src/raft", "crate::config cluster_postgres"),
    (
        "daemon/src/peer",
        "openraft crate::config cluster_postgres crate::raft",
    ),
    (
        "daemon/src/features/notifications/callbacks",
        "crate::fencing crate::peer cluster_postgres crate::raft",
    ),
    (
        "daemon/src/features/notifications/webhooks",
        "crate::fencing crate::peer cluster_postgres crate::raft",
    ),
    ("daemon/src/reconcile", "openraft sled"),
    (
        "daemon/src/features/backups/archiving",
        "cluster_proto crate::fencing crate::peer crate::raft",
    ),
    (
        "daemon/src/features/backups/jobs",
        "cluster_proto crate::fencing crate::raft",
    ),
    ("daemon/src/features/adoption", "crate::fencing"),
    ("daemon/src/features", "sled"),
    ("daemon/src/api", "openraft sled cluster_postgres"),
    (
        "ctl/src",
        "clusterd cluster_postgres cluster_core::apply cluster_core::Command cluster_core::decide_cluster cluster_core::decide_member",
    ),
    (
        "tests/harness",
        "clusterd cluster_core cluster_postgres clusterd_guard openraft",
    ),
    (
        "tests/scenarios",
        "clusterd cluster_core cluster_postgres clusterd_guard",
    ),
    (
        "jepsen/src",
        "clusterd cluster_core cluster_postgres clusterd_guard",
    ),
];

/// Returns the first one and the first two segments of every path in `source`, ignoring comments.
fn named_paths(source: &str) -> BTreeSet<String> {
    let code: String = source
        .lines()
        .map(|line| line.split("//").next().unwrap_or_default())
        .collect::<Vec<_>>()
        .join("\n");
    let mut found = BTreeSet::new();
    let is_word = |c: char| c.is_alphanumeric() || c == '_';
    for (at, _) in code.match_indices("::") {
        let head: String = code[..at]
            .chars()
            .rev()
            .take_while(|c| is_word(*c))
            .collect();
        let head: String = head.chars().rev().collect();
        let before = code[..at - head.len()].trim_end();
        if head.is_empty() || before.ends_with("::") {
            continue;
        }
        found.insert(head.clone());
        let rest = code[at + 2..].trim_start();
        let elements = match rest.strip_prefix('{') {
            Some(group) => group_heads(group),
            None => vec![rest.chars().take_while(|c| is_word(*c)).collect()],
        };
        found.extend(
            elements
                .into_iter()
                .map(|element| format!("{head}::{element}")),
        );
    }
    found
}

/// First path elements inside `{ … }`, one level deep.
fn group_heads(group: &str) -> Vec<String> {
    let (mut depth, mut heads, mut word, mut is_head) = (0, Vec::new(), String::new(), true);
    for c in group.chars() {
        match c {
            '{' => depth += 1,
            '}' if depth == 0 => break,
            '}' => depth -= 1,
            ',' if depth == 0 => {
                heads.push(std::mem::take(&mut word));
                is_head = true;
            }
            c if is_head && (c.is_alphanumeric() || c == '_') => word.push(c),
            ':' => is_head = false,
            _ => {}
        }
    }
    heads.push(word);
    heads
}

/// Returns the top-level module that `file` belongs to, unless it is in no layer.
fn top_level_module<'a>(file: &'a Path, root: &str) -> Option<&'a str> {
    let first = file.strip_prefix(root).ok()?.iter().next()?.to_str()?;
    Some(first.trim_end_matches(".rs")).filter(|name| !UNORDERED.contains(name))
}

#[test]
fn modules_import_only_lower_layers() {
    let mut violations = Vec::new();
    for (root, layers) in LAYERS {
        let layers: Vec<&str> = layers.split(' ').collect();
        let mut found = BTreeSet::new();
        for file in &rust_files() {
            // A module's tests may use the layers above it.
            let is_test = file.ends_with("tests.rs") || file.iter().any(|part| part == "tests");
            let module = top_level_module(file, root).filter(|_| !is_test);
            let Some(module) = module else {
                continue;
            };
            found.insert(module.to_owned());
            let source = read(file);
            let product = source.split("#[cfg(test)]\nmod tests {").next();
            let named = named_paths(product.unwrap_or_default());
            let is_own = |layer: &str| layer.split('+').any(|name| name == module);
            let higher = layers.iter().skip_while(|layer| !is_own(layer)).skip(1);
            let higher = higher.flat_map(|layer| layer.split('+'));
            for layer in higher.filter(|layer| named.contains(&format!("crate::{layer}"))) {
                violations.push(format!("{} imports {layer}", file.display()));
            }
        }
        let listed: BTreeSet<String> = layers
            .iter()
            .flat_map(|layer| layer.split('+'))
            .map(str::to_owned)
            .collect();
        assert_eq!(found, listed, "the modules of {root} and their layers");
    }
    assert!(violations.is_empty(), "{violations:#?}");
}

#[test]
fn forbidden_dependencies_are_not_used() {
    let mut violations = Vec::new();
    for (directory, forbidden) in FORBIDDEN {
        let mut files = rust_files();
        files.retain(|file| file.starts_with(directory));
        assert!(!files.is_empty(), "{directory} has no source files");
        for file in files {
            let named = named_paths(&read(&file));
            for path in forbidden.split(' ').filter(|path| named.contains(*path)) {
                violations.push(format!("{} uses {path}", file.display()));
            }
        }
    }
    // Setting an allocator parameter needs unsafe code, which only the guard's `sys` module has. That
    // crate also undoes the daemon's priority.
    let allowed = ["daemon/backup/src/bin/clusterd-backup/main.rs uses clusterd_guard"];
    assert_eq!(violations, allowed);
}

#[test]
fn grouped_imports_are_parsed() {
    let named = named_paths("use crate::{raft::Store, api};\nuse a::b; // crate::comment::x");
    for path in ["crate::raft", "crate::api", "a::b", "a"] {
        assert!(named.contains(path), "{path} in {named:?}");
    }
    assert!(!named.contains("crate::comment"));
}
