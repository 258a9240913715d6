//! Reads lines in the syntax of `postgresql.conf`, and the TSV of `settings show`.

use cluster_core::features::settings::{key, literal};

use super::alter_system;
use super::entry::Entry;

const TSV_HEADER: &str = "key\tvalue";
const TSV_HEADER_WITH_SOURCE: &str = "key\tvalue\tsource";

/// Reads a document, which may also contain `ALTER SYSTEM` statements.
pub(super) fn read(text: &str) -> Result<Vec<Entry>, Vec<String>> {
    let (mut entries, mut problems) = (Vec::new(), Vec::new());
    let (mut rest, mut number, mut is_tsv) = (text, 1, false);
    let mut has_source = false;
    while !rest.is_empty() {
        let (line, mut after) = rest.split_once('\n').unwrap_or((rest, ""));
        let result = if [TSV_HEADER, TSV_HEADER_WITH_SOURCE].contains(&line.trim()) {
            (is_tsv, has_source) = (true, line.trim() == TSV_HEADER_WITH_SOURCE);
            Ok(None)
        } else if is_blank(line) {
            Ok(None)
        } else if alter_system::begins(line) {
            // The end of a malformed statement is unknown, so reading stops there.
            after = "";
            alter_system::read(rest).map(|(entry, remainder)| {
                after = remainder;
                entry
            })
        } else {
            // A line that was added by hand may lack the source.
            let cells = line.trim_start().rsplit_once('\t');
            let cells = cells.filter(|(kept, _)| has_source && kept.contains('\t'));
            entry(cells.map_or(line.trim_start(), |(kept, _)| kept), is_tsv).map(Some)
        };
        match result {
            Ok(found) => entries.extend(found.map(|entry| Entry {
                line: Some(number),
                ..entry
            })),
            Err(problem) => problems.push(format!("line {number}: {problem}")),
        }
        number += rest[..rest.len() - after.len()].matches('\n').count();
        rest = after;
    }
    if problems.is_empty() {
        Ok(entries)
    } else {
        Err(problems)
    }
}

/// Whether the line is empty or a comment.
pub(super) fn is_blank(line: &str) -> bool {
    let line = line.trim();
    line.is_empty() || line.starts_with('#') || line.starts_with("--")
}

/// The line that [`read`] turns into exactly this key and value.
pub(super) fn write(key: &str, value: &str) -> String {
    let plain = format!("{key} = {value}");
    let is_same = |entry: Entry| entry.warning.is_none() && entry.value.as_deref() == Some(value);
    if entry(&plain, false).is_ok_and(is_same) {
        plain
    } else {
        format!("{key} = {}", literal::quote(value))
    }
}

fn entry(line: &str, is_tsv: bool) -> Result<Entry, String> {
    let end = line.find(|c: char| c.is_whitespace() || c == '=');
    let mut end = end.unwrap_or(line.len());
    // Only the name of a tag may contain spaces.
    if Entry::new(&line[..end]).key.starts_with("tags.") {
        end = line.find(['\t', '=']).unwrap_or(end);
    }
    let (key, rest) = line.split_at(end);
    let mut entry = Entry::new(key);
    let is_free_text = key::is_free_text(&entry.key);
    if is_tsv && let Some(cell) = rest.strip_prefix('\t') {
        let cell = if is_free_text { cell } else { cell.trim() };
        entry.value = Some(cell.to_owned());
        return Ok(entry);
    }
    let rest = rest.trim();
    if key.is_empty() || rest.is_empty() || rest.starts_with('#') {
        return Err(format!("`{}` is not KEY = VALUE", line.trim_end()));
    }
    let text = rest.trim_prefix('=').trim_start();
    // Free text and a line of `pg_hba.conf` keep a `#`, as in release 0.1.0. The comment after a
    // quoted value is skipped when the quotes are removed.
    let keeps_hash = is_free_text || key::is_access_line(&entry.key);
    let text = if keeps_hash || text.starts_with(literal::OPENING_QUOTES) {
        text
    } else {
        without_comment(text, key::is_known(&entry.key))
    };
    entry.read_value(text)?;
    Ok(entry)
}

/// Cuts an unquoted value at a `#` outside double quotes. After one of our own keys, `a#b` and `#b`
/// are values, as in release 0.1.0.
fn without_comment(text: &str, is_own_key: bool) -> &str {
    let mut is_quoted = false;
    for (index, c) in text.char_indices() {
        is_quoted ^= c == '"';
        if c != '#' || is_quoted {
            continue;
        }
        let (before, after) = (&text[..index], &text[index + 1..]);
        let is_apart = before.ends_with(char::is_whitespace)
            || (before.is_empty() && after.starts_with(char::is_whitespace));
        if is_apart || !is_own_key {
            return before.trim_end();
        }
    }
    text
}
