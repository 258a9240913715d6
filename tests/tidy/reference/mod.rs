//! Generates the tables in `docs/reference` from their sources. A test fails if its page is stale,
//! and `UPDATE_DOCS=1` rewrites the page between its `generated` markers.

mod clusterctl;
mod configuration;
mod grpc;
mod http;
mod metrics;

use std::fs;
use std::path::Path;

use crate::{files, read, repository};

/// Formats a Markdown table. `header` has its cells separated by ` | `.
fn table(header: &str, rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let rule = "---|".repeat(header.split('|').count());
    let mut text = format!("| {header} |\n|{rule}\n");
    for row in rows {
        let cells: Vec<String> = row.iter().map(|cell| cell.replace('|', "\\|")).collect();
        text += &format!("| {} |\n", cells.join(" | "));
    }
    text
}

/// Formats names as a comma-separated list of code spans.
fn code_list(names: &[impl AsRef<str>]) -> String {
    let spans = names.iter().map(|name| format!("`{}`", name.as_ref()));
    spans.collect::<Vec<_>>().join(", ")
}

/// Returns the text of all files under `directory`, in name order.
fn read_directory(directory: &str) -> String {
    let inside = files()
        .into_iter()
        .filter(|file| file.starts_with(directory));
    inside.map(|file| read(&file)).collect()
}

/// Compares the named blocks of a page with their generated text, or rewrites them.
fn assert_generated(page: &str, blocks: &[(&str, String)]) {
    let path = Path::new("docs/reference").join(page);
    let found = read(&path);
    let mut wanted = found.clone();
    for (name, text) in blocks {
        let begin = format!("<!-- generated: {name} -->\n");
        let Some(start) = wanted.find(&begin).map(|offset| offset + begin.len()) else {
            panic!("{page} lacks {begin}");
        };
        let length = wanted[start..].find("<!-- end generated -->");
        let end = start + length.expect("every block has an end marker");
        wanted.replace_range(start..end, &format!("\n{text}\n"));
    }
    if std::env::var_os("UPDATE_DOCS").is_some() {
        fs::write(repository().join(path), wanted).expect("the page is writable");
        return;
    }
    let first = found
        .lines()
        .zip(wanted.lines())
        .find(|(old, new)| old != new);
    assert!(
        found == wanted,
        "docs/reference/{page} is stale (first difference: {first:?}); \
         run UPDATE_DOCS=1 cargo test --workspace --test tidy reference"
    );
}
