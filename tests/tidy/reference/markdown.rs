//! Formats generated Markdown and compares it with a page. `clusterd-backup`'s tests include this file too.

use std::fs;
use std::path::Path;

/// Formats a Markdown table. `header` has its cells separated by ` | `.
pub fn table(header: &str, rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let rule = "---|".repeat(header.split('|').count());
    let mut text = format!("| {header} |\n|{rule}\n");
    for row in rows {
        let cells: Vec<String> = row.iter().map(|cell| cell.replace('|', "\\|")).collect();
        text += &format!("| {} |\n", cells.join(" | "));
    }
    text
}

/// Formats names as a comma-separated list of code spans.
pub fn code_list(names: &[impl AsRef<str>]) -> String {
    let spans = names.iter().map(|name| format!("`{}`", name.as_ref()));
    spans.collect::<Vec<_>>().join(", ")
}

/// Compares the named blocks of a page with their generated text, or rewrites them.
pub fn assert_generated(page: &str, blocks: &[(&str, String)]) {
    let parents = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors();
    let mut paths = parents.map(|parent| parent.join("docs/reference").join(page));
    let path = paths.find(|path| path.exists()).expect("the page exists");
    let found = fs::read_to_string(&path).expect("the page is readable");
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
        fs::write(path, wanted).expect("the page is writable");
        return;
    }
    let first = found
        .lines()
        .zip(wanted.lines())
        .find(|(old, new)| old != new);
    assert!(
        found == wanted,
        "docs/reference/{page} is stale (first difference: {first:?}); \
         run UPDATE_DOCS=1 cargo test --workspace --test tidy --bin clusterd-backup is_current"
    );
}
