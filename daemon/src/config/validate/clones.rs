//! Validates the `clone_*` keys of `[postgres]`, which control how standbys are created.

use std::collections::BTreeSet;
use std::path::PathBuf;

use super::super::file::PostgresTable;
use super::Validator;

/// The allowed `pg_basebackup` options (PostgreSQL 13 to 18) and whether each takes a value.
/// clusterd itself controls paths, WAL, rate and compression, and needs the manifest to verify the
/// copy.
const CLONE_OPTIONS: [(&str, bool); 5] = [
    ("--checkpoint", true),
    ("--label", true),
    ("--manifest-checksums", true),
    ("--no-estimate-size", false),
    ("--no-verify-checksums", false),
];

impl Validator<'_> {
    /// Returns whether the repository is tried first. `basebackup` must be the last method, because
    /// otherwise a missing backup would leave the cluster with a single copy of its data.
    pub(super) fn clone_methods(&mut self, table: &PostgresTable) -> bool {
        if let Some(method) = &table.clone_compression {
            self.one_of(
                "postgres.clone_compression",
                method,
                &["gzip", "lz4", "zstd"],
            );
        }
        let methods: Vec<&str> = table.clone_methods.iter().map(String::as_str).collect();
        self.command("postgres.clone_command", &table.clone_command);
        let (from_backup, by_command) = match methods.as_slice() {
            ["basebackup"] => (false, false),
            ["repository", "basebackup"] => (true, false),
            ["command", "basebackup"] => (false, true),
            ["repository", "command", "basebackup"] => (true, true),
            _ => {
                let text = "must end with \"basebackup\", optionally preceded by \"repository\", \
                 \"command\" or both in that order";
                self.problem("postgres.clone_methods", text);
                return false;
            }
        };
        if by_command == table.clone_command.is_empty() {
            let text = "must be set if and only if postgres.clone_methods includes \"command\"";
            self.problem("postgres.clone_command", text);
        }
        from_backup
    }

    pub(super) fn clone_options(&mut self, options: &[String]) -> Vec<String> {
        for option in options {
            let name = option.split('=').next().unwrap_or_default();
            let has_value = option.contains('=');
            let known = CLONE_OPTIONS.iter().find(|(known, _)| *known == name);
            if known.is_none_or(|(_, takes_value)| *takes_value != has_value) {
                let shown = |(name, takes_value): &(&str, bool)| {
                    if *takes_value {
                        format!("{name}=…")
                    } else {
                        (*name).to_owned()
                    }
                };
                let all: Vec<String> = CLONE_OPTIONS.iter().map(shown).collect();
                let text = format!("`{option}` is not allowed (allowed: {})", all.join(", "));
                self.problem("postgres.clone_options", text);
            }
        }
        options.to_vec()
    }

    pub(super) fn tablespace_map(&mut self, table: &PostgresTable) -> Vec<(PathBuf, PathBuf)> {
        let key = "postgres.tablespace_map";
        let mut taken = BTreeSet::new();
        for (source, destination) in &table.tablespace_map {
            self.absolute(key, source);
            self.directory(key, destination);
            if destination.starts_with(&table.data_dir) {
                let text = format!("{} is inside postgres.data_dir", destination.display());
                self.problem(key, text);
            }
            if !taken.insert(destination) {
                let text = format!(
                    "{} is listed twice (each tablespace needs its own directory)",
                    destination.display()
                );
                self.problem(key, text);
            }
        }
        table.tablespace_map.clone().into_iter().collect()
    }

    pub(super) fn clone_rate(&mut self, text: Option<&str>) -> Option<u32> {
        let bytes = self.bytes("postgres.clone_rate_limit", text?);
        // `pg_basebackup --max-rate` accepts 32 kB to 1024 MB per second.
        let kilobytes = u32::try_from(bytes >> 10).unwrap_or(u32::MAX);
        if bytes == 0 {
            return None;
        }
        if !(32..=1 << 20).contains(&kilobytes) {
            self.problem(
                "postgres.clone_rate_limit",
                "out of range (32kB to 1GB per second)",
            );
        }
        Some(kilobytes)
    }
}
