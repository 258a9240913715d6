//! The limit on free text, such as reasons and error messages, in commands and replies.

/// The longest text, in bytes. A full history of such texts fits in one gRPC reply.
pub const MAX_TEXT_BYTES: usize = 4096;

const OMISSION: &str = " ... ";

/// Returns `text`, without its middle if it is longer than [`MAX_TEXT_BYTES`].
///
/// Both ends are kept: an error chain ends with its cause, and a history entry with its actor.
pub fn shortened(text: &str) -> String {
    if text.len() <= MAX_TEXT_BYTES {
        return text.to_owned();
    }
    let kept = (MAX_TEXT_BYTES - OMISSION.len()) / 2;
    let head = &text[..text.floor_char_boundary(kept)];
    let tail = &text[text.ceil_char_boundary(text.len() - kept)..];
    format!("{head}{OMISSION}{tail}")
}

/// Quotes `word` for a POSIX shell.
pub fn single_quoted(word: &str) -> String {
    format!("'{}'", word.replace('\'', r"'\''"))
}

/// Reports are sent several times a second, so their text is bounded.
const MAX_TEXT_CHARS: usize = 400;

/// One line of limited length. The text can contain the names of users' objects.
pub(crate) fn bounded(text: &str) -> String {
    let printable = text.chars().map(|c| if c.is_control() { ' ' } else { c });
    printable.take(MAX_TEXT_CHARS).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_text_keeps_both_ends_and_whole_characters() {
        let longest = "x".repeat(MAX_TEXT_BYTES);
        assert_eq!(shortened(&longest), longest);
        for filler in ["x", "é", "€", "🐘"] {
            let short = shortened(&format!("start{}end", filler.repeat(MAX_TEXT_BYTES)));
            assert!(short.len() <= MAX_TEXT_BYTES, "{}", short.len());
            assert!(short.starts_with("start") && short.ends_with("end"));
            assert_eq!(shortened(&short), short);
        }
    }
}
