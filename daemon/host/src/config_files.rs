//! Which files make up the configuration of `clusterd`, and how they are merged.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use toml::de::{DeTable, DeValue};
use toml::{Table, Value};

use crate::files;

/// The directory of the files to merge: `path` itself, or `FILE.d` for a file.
pub fn directory(path: &Path) -> PathBuf {
    if path.is_dir() {
        path.to_owned()
    } else {
        path.with_added_extension("d")
    }
}

/// A file and its drop-ins, or the `.toml` files of a directory. A later file overrides an earlier
/// one.
///
/// # Errors
/// The [`directory`] exists but cannot be read.
pub fn list(path: &Path) -> io::Result<Vec<PathBuf>> {
    let directory = directory(path);
    if directory.symlink_metadata().is_err() {
        return Ok(vec![path.to_owned()]);
    }
    let mut found = files::with_extension(&directory, &["toml"])?;
    if directory != path {
        // Editors and configuration management tools create hidden files with the same extension.
        found.retain(|file| {
            let name = file.file_name().unwrap_or_default();
            !name.as_encoded_bytes().starts_with(b".")
        });
        found.insert(0, path.to_owned());
    }
    Ok(found)
}

/// Parses one file. TOML reads `pg_stat_statements.track` as a table with one key; among PostgreSQL's
/// parameters it becomes one name, as if it were quoted.
///
/// # Errors
/// The text is not TOML, or has a parameter in both spellings.
pub fn parse(text: &str) -> Result<Table, String> {
    let mut file: Table = toml::from_str(text).map_err(|error| syntax_problem(text, &error))?;
    for section in ["postgres", "settings"] {
        let parameters = file
            .get_mut(section)
            .and_then(|it| it.get_mut("parameters"));
        if let Some(Value::Table(parameters)) = parameters {
            let nested = std::mem::take(parameters);
            flatten("", nested, parameters).map_err(|name| {
                let key = format!("{section}.parameters.{name}");
                let lines = key_lines(text);
                let line = lines.get(&key).copied().unwrap_or(1);
                format!("line {line}: {key}: given twice (keep one)")
            })?;
        }
    }
    Ok(file)
}

/// Fails with the name that occurs twice.
fn flatten(prefix: &str, nested: Table, into: &mut Table) -> Result<(), String> {
    for (key, value) in nested {
        let name = format!("{prefix}{key}");
        match value {
            Value::Table(inner) if !inner.is_empty() => flatten(&format!("{name}."), inner, into)?,
            _ if into.contains_key(&name) => return Err(name),
            value => drop(into.insert(name, value)),
        }
    }
    Ok(())
}

/// The line, the key and the cause of an error. It quotes no value, which may be a secret: the error
/// of a reload reaches the history and the webhooks.
pub fn syntax_problem(text: &str, error: &toml::de::Error) -> String {
    let cause = match error.message().rsplit_once(", expected ") {
        Some((found, expected)) if found.starts_with("invalid ") => format!("expected {expected}"),
        _ => error.message().to_owned(),
    };
    let Some(number) = error.span().map(|span| line_at(text, span.start)) else {
        return cause;
    };
    let key = text
        .lines()
        .nth(number - 1)
        .and_then(|line| Some(line.split_once('=')?.0.trim()));
    match key.filter(|key| {
        key.chars()
            .all(|c| c.is_ascii_lowercase() || "_.".contains(c))
    }) {
        Some(key) => format!("line {number}: {key}: {cause}"),
        None => format!("line {number}: {cause}"),
    }
}

fn line_at(text: &str, offset: usize) -> usize {
    1 + text.bytes().take(offset).filter(|it| *it == b'\n').count()
}

/// The line of every table, key and array element of a valid file, by a path such as `members[0].peer`.
pub fn key_lines(text: &str) -> BTreeMap<String, usize> {
    let mut lines = BTreeMap::new();
    if let Ok(file) = DeTable::parse(text) {
        add_lines(text, "", &DeValue::Table(file.into_inner()), &mut lines);
    }
    lines
}

fn add_lines(text: &str, path: &str, value: &DeValue<'_>, lines: &mut BTreeMap<String, usize>) {
    if let DeValue::Table(table) = value {
        let dot = if path.is_empty() { "" } else { "." };
        for (key, value) in table {
            let path = format!("{path}{dot}{}", key.get_ref());
            add_lines(text, &path, value.get_ref(), lines);
            lines.insert(path, line_at(text, key.span().start));
        }
    } else if let DeValue::Array(items) = value {
        for (index, item) in items.iter().enumerate() {
            let path = format!("{path}[{index}]");
            add_lines(text, &path, item.get_ref(), lines);
            lines.insert(path, line_at(text, item.span().start));
        }
    }
}

/// Merges tables key by key. Any other value, including an array, replaces the earlier one.
pub fn merge(into: &mut Table, more: Table) {
    for (key, value) in more {
        match (into.get_mut(&key), value) {
            (Some(Value::Table(existing)), Value::Table(more)) => merge(existing, more),
            (_, value) => drop(into.insert(key, value)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_names_the_line_and_the_key_but_no_value() {
        for value in ["Pw4711", "4711", "https://chat/4711", "\"4711"] {
            let text = format!("\npassword = {value}\n");
            let error = toml::from_str::<BTreeMap<String, String>>(&text).unwrap_err();
            let problem = syntax_problem(&text, &error);
            assert!(
                problem.starts_with("line 2: password: ") && !problem.contains("4711"),
                "{problem}"
            );
        }
    }
}
