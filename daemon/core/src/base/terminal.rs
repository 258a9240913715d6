//! Makes text from another process safe to write to a terminal or a log.

use std::fmt::Write as _;

/// Whether a character can control a terminal or reorder the text around it. Line feeds and tabs
/// are layout, and are allowed.
fn is_unsafe(character: char) -> bool {
    match character {
        '\n' | '\t' => false,
        '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => {
            true
        }
        _ => character.is_control(),
    }
}

/// Replaces control characters and bidirectional overrides with `\uXXXX`. This is JSON's notation,
/// so a serialized JSON document keeps its meaning.
pub fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        if is_unsafe(character) {
            let _ = write!(escaped, "\\u{:04x}", u32::from(character));
        } else {
            escaped.push(character);
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_escaped_and_layout_is_kept() {
        assert_eq!(
            escape("a\u{1b}[2J\r\u{7f}\u{9b}\u{202e}é\t\n"),
            "a\\u001b[2J\\u000d\\u007f\\u009b\\u202eé\t\n"
        );
    }
}
