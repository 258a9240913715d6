//! Splits access rules as `apply` has since 0.1.0.
//!
//! Unlike PostgreSQL, it does not split at commas. It cannot be corrected, because every replica
//! must accept and reject the same log entries.

/// Splits a line at unquoted whitespace, removing quotes and any comment.
pub(crate) fn words(line: &str) -> Vec<String> {
    let (mut words, mut word, mut is_quoted, mut is_word) =
        (Vec::new(), String::new(), false, false);
    for c in line.chars() {
        match c {
            '"' => (is_quoted, is_word) = (!is_quoted, true),
            '#' if !is_quoted => break,
            c if c.is_whitespace() && !is_quoted => {
                if std::mem::take(&mut is_word) {
                    words.push(std::mem::take(&mut word));
                }
            }
            c => {
                word.push(c);
                is_word = true;
            }
        }
    }
    if is_word {
        words.push(word);
    }
    words
}
