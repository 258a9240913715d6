//! Quotes arguments of `archive_command` and `restore_command`, which pass through PostgreSQL's `%`
//! expansion and then a shell.

/// Quotes `text` so that the command receives it unchanged, as one argument.
pub fn quote(text: &str) -> String {
    let text = text.replace('%', "%%").replace('\'', "'\\''");
    format!("'{text}'")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoting_escapes_shell_and_percent_characters() {
        assert_eq!(quote("/srv/a b"), "'/srv/a b'");
        assert_eq!(quote("/srv/100%"), "'/srv/100%%'");
        assert_eq!(quote("/it's/$HOME"), "'/it'\\''s/$HOME'");
    }
}
