//! Only `cluster-host` parses PostgreSQL's files and asks the host. The guard keeps its own copies.

use crate::sources::{is_product, lines_outside_tests};
use crate::{read, rust_files};

/// Code that betrays a copy, without whitespace, and what to use instead.
const COPIES: &[(&str, &str)] = &[
    ("postmaster.pid\"", "pid_file"),
    ("\"PG_VERSION\"", "installation"),
    ("\"/usr/lib/postgresql", "installation"),
    ("pgsql-\"", "installation"),
    ("/cwd\"", "process"),
    ("statvfs(", "disk_space"),
    (":08X}{", "wal"),
    (".len()==24", "wal"),
    (".len()!=24", "wal"),
    ("name[..8]", "wal"),
    ("strip_suffix(\".history\")", "wal"),
    ("SystemTime::now().duration_since(", "clock"),
    ("Timestamp::now().as_millisecond(", "clock"),
    (r#""'\''""#, "shell"),
    (r"'\\''", "shell"),
    ("::strptime(", "time"),
    ("Pieces::parse(", "time"),
    ("structSecret(", "Secret"),
    ("structOwner{", "user"),
    ("fnerror_chain(", "error_chain"),
    (".nodename()", "system"),
    ("kernel/hostname", "system"),
    (".persist(path", "atomic_file"),
    (".persist(pinned", "atomic_file"),
    ("fs::write(&temporary", "atomic_file"),
    ("push(\".d\")", "config_files"),
    ("#[path=", "a module of its own"),
];

/// The core cannot depend on the host library, so the library takes shell quoting from it.
const EXEMPT: [&str; 4] = [
    "daemon/core/src/base/text.rs",
    "daemon/host",
    "daemon/guard",
    "xtask",
];

fn copies_in(source: &str) -> Vec<(&'static str, &'static str)> {
    let code: String = source
        .lines()
        .take(lines_outside_tests(source))
        .filter(|line| !line.trim_start().starts_with("//"))
        .flat_map(str::split_whitespace)
        .collect();
    let code = code.replace("#[cfg(test)]#[path=", "");
    let all = COPIES.iter().copied();
    all.filter(|(text, _)| code.contains(text)).collect()
}

#[test]
fn the_host_library_is_not_copied() {
    let mut found = Vec::new();
    for file in rust_files() {
        if is_product(&file) && !EXEMPT.iter().any(|exempt| file.starts_with(exempt)) {
            for (text, module) in copies_in(&read(&file)) {
                found.push(format!("{} has `{text}`: use {module}", file.display()));
            }
        }
    }
    assert!(found.is_empty(), "see daemon/host: {found:#?}");
}

#[test]
fn a_copy_is_found_across_lines_but_not_in_comments_or_tests() {
    let copy = "SystemTime::now()\n    .duration_since(UNIX_EPOCH)";
    assert_eq!(copies_in(copy).len(), 1);
    assert_eq!(copies_in("// statvfs()"), []);
    assert_eq!(
        copies_in(&format!("#[cfg(test)]\nmod tests {{\n{copy}")),
        []
    );
}
