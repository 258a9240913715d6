//! Lays out one entry of a list in a help text.

pub(crate) const WIDTH: usize = 100;
/// The width of the column of names, with its margins.
pub(crate) const INDENT: usize = 19;

/// Formats a name and its wrapped description. A long name gets a line of its own.
pub(crate) fn entry(name: &str, description: &str) -> String {
    let mut text = String::new();
    let mut line = format!("  {name}");
    for (index, word) in description.split_whitespace().enumerate() {
        if (index == 0 && line.len() + 2 > INDENT) || line.len() + word.len() >= WIDTH {
            text += &(std::mem::take(&mut line) + "\n");
        }
        line = format!("{line:width$} {word}", width = INDENT - 1);
    }
    text + &line + "\n"
}
