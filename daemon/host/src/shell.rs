//! Quotes words for a POSIX shell.

use cluster_core::base::text::single_quoted;

/// Quotes `word` if necessary, for a command that people read and paste.
pub fn quote(word: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/._-=:,+@%".contains(c);
    if !word.is_empty() && word.chars().all(is_plain) {
        return word.to_owned();
    }
    single_quoted(word)
}

/// Quotes an argument of `archive_command` or `restore_command`, which pass through PostgreSQL's
/// `%` expansion and then a shell.
pub fn quote_for_postgres(word: &str) -> String {
    single_quoted(&word.replace('%', "%%"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shell_reads_each_word_back() {
        for word in [
            "", "a=b,c", "a b", "it's", "$HOME", "~", "*", "a\nb", "\\\"",
        ] {
            let script = format!("printf '[%s]' {} end", quote(word));
            let output = std::process::Command::new("sh")
                .args(["-c", &script])
                .output();
            assert_eq!(output.unwrap().stdout, format!("[{word}][end]").as_bytes());
        }
        assert_eq!(quote("/srv/a"), "/srv/a");
        assert_eq!(quote_for_postgres("/srv/100%"), "'/srv/100%%'");
    }
}
