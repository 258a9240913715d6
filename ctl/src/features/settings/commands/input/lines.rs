//! Reads lines in the syntax of `postgresql.conf`, and the TSV of `settings show`.

use cluster_core::features::settings::{key, literal};

use super::alter_system;
use super::entry::Entry;

/// Reads a document, which may also contain `ALTER SYSTEM` statements.
pub(super) fn read(text: &str) -> Result<Vec<Entry>, Vec<String>> {
    let (mut entries, mut problems) = (Vec::new(), Vec::new());
    let (mut rest, mut number, mut columns) = (text, 1, None);
    while !rest.is_empty() {
        let (line, mut after) = rest.split_once('\n').unwrap_or((rest, ""));
        let result = if let Some(count) = header_columns(line) {
            columns = Some(count);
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
            let kept = without_source(line.trim_start(), columns);
            kept.and_then(|kept| entry(kept, columns.is_some()))
                .map(Some)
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

/// The number of columns, if the line is the header of a TSV.
fn header_columns(line: &str) -> Option<usize> {
    let line = line.trim().to_lowercase();
    let names: Vec<&str> = line.split('\t').map(str::trim).collect();
    names.starts_with(&["key", "value"]).then_some(names.len())
}

/// Cuts a row of a TSV after its value. Without a header, a source cannot be told from a value's end.
fn without_source(line: &str, columns: Option<usize>) -> Result<&str, String> {
    let cells: Vec<&str> = line.trim_end().split('\t').collect();
    match (columns, &cells[..]) {
        (Some(3..), [key, value, _, ..]) => Ok(&line[..key.len() + 1 + value.len()]),
        (None, [key, value, source])
            if !key.contains('=')
                && !value.trim_start().starts_with('=')
                && !source.starts_with(['#', '=']) =>
        {
            Err(format!(
                "{key}: three columns need the header line of `settings show -o tsv`; otherwise write KEY = VALUE"
            ))
        }
        _ => Ok(line),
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

#[cfg(test)]
mod tests {
    use super::*;

    fn value(text: &str) -> Result<Option<String>, Vec<String>> {
        read(text).map(|mut entries| entries.remove(0).value)
    }

    #[test]
    fn the_source_of_a_row_never_becomes_part_of_its_value() {
        let row = "parameters.app.tenant\tacme\tcluster setting";
        for (header, end) in [
            ("key\tvalue\tsource", ""),
            ("Key \t Value\tSource\t", "\t"),
            ("key\tvalue\tsource\tnote", "\tchecked"),
        ] {
            let text = format!("{header}\n{row}{end}\n");
            assert_eq!(value(&text), Ok(Some("acme".to_owned())), "{text}");
        }
        for text in [row, "parameters.app.tenant\t\tdefault"] {
            assert!(value(text).is_err_and(|it| it[0].contains("header line")));
        }
        for text in [
            "work_mem\t= 9MB\t# more",
            "work_mem\t9MB\t# more",
            "work_mem\t=\t9MB",
        ] {
            assert_eq!(value(text), Ok(Some("9MB".to_owned())), "{text}");
        }
    }
}
