//! Generates the table of keys in `configuration.md` from the comments of the sample config file.
//! The daemon's own tests compare the sample with the schema and the defaults.

use std::path::Path;

use super::{assert_generated, code_list, table};
use crate::read;

/// Tables whose keys are chosen by the user; the sample shows only examples.
const FREE_FORM: [&str; 5] = [
    "listen.headers",
    "postgres.conninfo",
    "postgres.parameters",
    "tags.custom",
    "log.fields",
];

/// Returns each comment of the sample with the full names of the keys that follow it.
fn paragraphs(sample: &str) -> Vec<(String, Vec<String>)> {
    let mut all: Vec<(String, Vec<String>)> = Vec::new();
    let mut seen = Vec::new();
    let mut section = "";
    let mut is_in_comment = false;
    for line in sample.lines() {
        let comment = line.strip_prefix("# ");
        let code = line.trim_start_matches('#');
        match (comment, all.last_mut()) {
            (Some(text), Some((last, _))) if is_in_comment => *last += &format!(" {text}"),
            (Some(text), _) => all.push((text.to_owned(), Vec::new())),
            (None, _) if code.starts_with('[') => section = code.trim_matches(['[', ']']),
            // settings.md has these.
            (None, _) if section.starts_with("settings") => {}
            (None, Some((_, keys))) => {
                if let Some((key, _)) = code.split_once(" = ") {
                    let key = if FREE_FORM.contains(&section) {
                        "*"
                    } else {
                        key
                    };
                    let name = format!("{section}.{key}")
                        .trim_start_matches('.')
                        .to_owned();
                    if !seen.contains(&name) {
                        seen.push(name.clone());
                        keys.push(name);
                    }
                }
            }
            (None, None) => {}
        }
        is_in_comment = comment.is_some();
    }
    all.retain(|(_, keys)| !keys.is_empty());
    all
}

/// Returns the keys, the first sentence of their comment and its sentences about the default.
fn row(comment: &str, keys: &[String]) -> Vec<String> {
    let mut sentences = comment.trim_end_matches('.').split(". ");
    let purpose = sentences.next().unwrap_or_default();
    let is_default = |sentence: &&str| {
        let words = ["Default", "default", "Required"];
        words.iter().any(|word| sentence.contains(*word))
    };
    let defaults: Vec<&str> = sentences.filter(is_default).collect();
    let default = defaults.join(". ");
    let default = default
        .trim_start_matches("Default: ")
        .trim_start_matches("Default ");
    vec![code_list(keys), purpose.to_owned(), default.to_owned()]
}

#[test]
fn configuration_page_is_current() {
    let paragraphs = paragraphs(&read(Path::new("config/clusterd.toml")));
    let rows = paragraphs.iter().map(|(comment, keys)| row(comment, keys));
    let keys = table("Key | Purpose | Default", rows);
    assert_generated("configuration.md", &[("keys", keys)]);
}
