//! Interprets the output of `pg_amcheck --verbose`, whose exit code does not distinguish corruption
//! from a check that could not run.

use std::fmt;
use std::process::Output;

use anyhow::{Result, bail};
use cluster_core::features::settings::secrets::may_quote_rows;

/// The exit code after all relations were checked, with at least one finding.
const HAS_FINDINGS: i32 = 2;
const HEADINGS: [&str; 2] = ["heap table \"", "btree index \""];
/// The source files that report a missing or unreadable relation or transaction status file.
const STORAGE: [&str; 2] = [", md.c:", ", slru.c:"];

/// What was reported about one relation, or one of its rows.
pub struct Finding {
    heading: String,
    lines: Vec<String>,
}

impl Finding {
    /// Fails if the program did not check every relation.
    pub fn all_in(output: &Output) -> Result<Vec<Finding>> {
        let found = Finding::parse(&String::from_utf8_lossy(&output.stdout));
        if output.status.code() != Some(if found.is_empty() { 0 } else { HAS_FINDINGS }) {
            let errors = String::from_utf8_lossy(&output.stderr);
            let errors = errors.lines().filter(|line| line.contains("error: "));
            let causes = errors
                .map(str::to_owned)
                .chain(found.last().map(Finding::to_string));
            bail!(
                "pg_amcheck failed ({}): {}",
                output.status,
                Vec::from_iter(causes).join("; ")
            );
        }
        Ok(found)
    }

    fn parse(text: &str) -> Vec<Finding> {
        let mut found: Vec<Finding> = Vec::new();
        for line in text.lines() {
            if HEADINGS.iter().any(|start| line.starts_with(start)) {
                found.push(Finding {
                    heading: line.to_owned(),
                    lines: Vec::new(),
                });
            } else if let Some((last, line)) = found.last_mut().zip(line.strip_prefix("    ")) {
                last.lines.push(line.to_owned());
            }
        }
        found
    }

    pub fn is_of_table(&self) -> bool {
        self.heading.starts_with(HEADINGS[0])
    }

    /// `name` is `DATABASE.SCHEMA.INDEX`.
    pub fn is_of_index(&self, name: &str) -> bool {
        self.heading == format!("btree index \"{name}\":")
    }

    /// Whether the data is at fault, rather than this host or its configuration.
    pub fn is_corruption(&self) -> bool {
        let has = |text: &str| self.lines.iter().any(|line| line.contains(text));
        let names_block = !self.heading.ends_with("\":");
        // XX001 is data_corrupted and XX002 index_corrupted. The loader also reports XX000.
        names_block
            || has("ERROR:  XX") && !has(", dfmgr.c:")
            || has("ERROR:  58P01") && STORAGE.into_iter().any(has)
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let message = self.lines.first().map_or("", String::as_str);
        // The check evaluates index expressions on rows.
        let state = message.split_once(":  ").and_then(|(_, it)| it.get(..5));
        let is_raised = self.lines.iter().any(|it| it.starts_with("CONTEXT:"));
        match state.filter(|it| may_quote_rows(it, is_raised || it.starts_with("22"))) {
            Some(state) => write!(out, "{} SQLSTATE {state}", self.heading),
            None => write!(out, "{} {message}", self.heading),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Finding;

    #[test]
    fn an_error_of_an_index_expression_is_shown_without_its_message() {
        for (lines, is_shown) in [
            ("XX002: text", true),
            ("22P02: text", false),
            ("42P01: text\n    CONTEXT:  SQL function", false),
        ] {
            let found = Finding::parse(&format!("btree index \"a.b.c\":\n    ERROR:  {lines}\n"));
            assert_eq!(found[0].to_string().contains("text"), is_shown, "{lines}");
        }
    }

    #[test]
    fn only_errors_about_the_data_are_corruption() {
        for (code, file, expected) in [
            ("XX002", "verify_nbtree.c", true),
            ("58P01", "md.c", true),
            ("58P01", "dfmgr.c", false),
            ("XX000", "dfmgr.c", false),
            ("53100", "md.c", false),
            ("42883", "parse_func.c", false),
        ] {
            let found = Finding::parse(&format!(
                "btree index \"a.b.c\":\n    ERROR:  {code}: text\n    LOCATION:  f, {file}:1\n\
                 query was: SELECT\nheap table \"a.b.t\", block 0, offset 1:\n    xmin is invalid\n"
            ));
            let verdicts = Vec::from_iter(found.iter().map(Finding::is_corruption));
            assert_eq!(verdicts, [expected, true], "{code} {file}");
        }
    }
}
