//! Keeps control characters in members' replies from reaching the terminal.
//!
//! Everything written to stdout or stderr passes through [`escape`]. The client's own colors are
//! told apart by a random tag, which a member cannot know.

use std::fmt::Arguments;
use std::sync::LazyLock;

use cluster_core::base::terminal;

const ESCAPE: &str = "\u{1b}";

/// Stands for the escape character in the client's own color sequences.
static OWN_ESCAPE: LazyLock<String> = LazyLock::new(|| format!("<{:016x}>", rand::random::<u64>()));

/// Marks every escape sequence in `styled` as the client's own. The text inside must already be
/// free of control characters.
pub(crate) fn keep_colors(styled: &str) -> String {
    styled.replace(ESCAPE, OWN_ESCAPE.as_str())
}

/// Escapes control characters, except in the sequences marked by [`keep_colors`].
pub(crate) fn escape(text: &str) -> String {
    terminal::escape(text).replace(OWN_ESCAPE.as_str(), ESCAPE)
}

/// Implements this crate's `eprint!` and `eprintln!`.
pub(crate) fn write_stderr(text: Arguments<'_>, end: &str) {
    std::eprint!("{}{end}", escape(&text.to_string()));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_clients_own_colors_survive() {
        let text = format!("{}\u{1b}[31m", keep_colors("\u{1b}[32mok\u{1b}[0m"));
        assert_eq!(escape(&text), "\u{1b}[32mok\u{1b}[0m\\u001b[31m");
    }

    #[test]
    fn escaped_json_has_the_same_value() {
        let value = serde_json::json!({ "by": "a\u{1b}\u{9b}\\\u{202e}\n" });
        let text = escape(&format!("{value:#}"));
        assert!(text.is_ascii());
        let parsed: serde_json::Value = serde_json::from_str(&text).unwrap();
        assert_eq!(parsed, value);
    }
}
