//! Quoting of values in assignments, which follows `postgresql.conf`.
//!
//! A value in single quotes loses them once. Any other value is literal, including a `#`, except
//! for the few forms that [`read`] corrects or finds ambiguous. [`write()`] is the inverse of
//! [`read`]. An operator's input goes through [`accept`], which takes ambiguous quotes literally.

use super::key;

/// Parameters whose value is a list of SQL identifiers, in which double quotes have a meaning.
pub const IDENTIFIER_LISTS: [&str; 2] = ["search_path", "temp_tablespaces"];

/// PostgreSQL's parameters whose value may be any name, even one that looks like a number.
const NAME_PARAMETERS: [&str; 5] = [
    "bonjour_name",
    "default_tablespace",
    "event_source",
    "log_filename",
    "syslog_ident",
];

/// The characters that begin a quoted value: a single quote, or what a word processor makes of it.
pub const OPENING_QUOTES: [char; 3] = ['\'', '\u{2018}', '\u{2019}'];
const TYPOGRAPHIC_DOUBLE_QUOTES: [char; 2] = ['\u{201c}', '\u{201d}'];

/// Why a value cannot be read. The messages omit the value, which may be a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidLiteral {
    /// A quote has no counterpart.
    #[error(
        "unbalanced quotes (enclose the whole value in single quotes, and write '' for a single \
         quote inside it)"
    )]
    Unbalanced,
    /// Something other than a comment follows the closing quote.
    #[error(
        "unexpected text after the closing quote (enclose the whole value in one pair of single \
         quotes, and write '' for a single quote inside it)"
    )]
    Trailing,
    /// Octal escapes do not form UTF-8.
    #[error("the octal escapes are not valid UTF-8 (write \\\\ for a backslash)")]
    Escape,
    /// A number contains a comma.
    #[error("a number must not contain a comma (use a decimal point, and no thousands separator)")]
    Comma,
    /// A whole list of identifiers is in double quotes.
    #[error(
        "double quotes make this list a single name (enclose the list in single quotes instead; \
         for one name that contains a comma, use both)"
    )]
    QuotedList,
}

/// Reads the value of an assignment to a canonical key. Returns `None` if there is no value, which
/// differs from the empty string `''`.
///
/// # Errors
///
/// The text is ambiguous.
pub fn read(key: &str, text: &str) -> Result<Option<String>, InvalidLiteral> {
    let trimmed = text.trim();
    if trimmed.is_empty() {
        return Ok(None);
    }
    if trimmed.starts_with(OPENING_QUOTES) {
        return unquote(trimmed).map(Some);
    }
    let value = match key::parameter(key) {
        // This value usually ends with a space, which JSON clients send without quotes.
        Some("log_line_prefix") if !trimmed.starts_with(is_double_quote) => {
            text.trim_start().trim_end_matches(['\r', '\n']).to_owned()
        }
        Some(name) if IDENTIFIER_LISTS.contains(&name) => identifier_list(trimmed)?,
        // The syntax of an extension's or application's parameter is unknown.
        Some(name) if name.contains('.') => trimmed.to_owned(),
        // Here, double quotes preserve the letter case of an identifier.
        Some("default_text_search_config") if !trimmed.contains('.') => trimmed.to_owned(),
        _ if key::is_free_text(key) => in_double_quotes(trimmed).unwrap_or(trimmed).to_owned(),
        Some(name) if is_number_with_comma(trimmed) && !NAME_PARAMETERS.contains(&name) => {
            return Err(InvalidLiteral::Comma);
        }
        None if key::is_access_line(key) => trimmed.to_owned(),
        Some(_) | None => scalar(trimmed)?.to_owned(),
    };
    Ok(Some(value))
}

/// The value of an assignment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Accepted {
    /// As from [`read`].
    pub value: Option<String>,
    /// How ambiguous text was read. It omits the value, which may be a secret.
    pub warning: Option<String>,
}

/// Like [`read`], but text with ambiguous quotes is the value itself, as in release 0.1.0.
///
/// # Errors
///
/// A number contains a comma, which no release has accepted.
pub fn accept(key: &str, text: &str) -> Result<Accepted, InvalidLiteral> {
    use InvalidLiteral::{Comma, Escape, QuotedList, Trailing, Unbalanced};
    match read(key, text) {
        Ok(value) => Ok(Accepted {
            value,
            warning: None,
        }),
        Err(Comma) => Err(Comma),
        Err(cause @ (Unbalanced | Trailing | Escape | QuotedList)) => Ok(Accepted {
            value: Some(text.trim().to_owned()),
            warning: Some(format!(
                "{key}: the value was read literally, including its quotes: {cause}"
            )),
        }),
    }
}

/// The text that [`read`] turns into exactly this value. It is quoted only if necessary.
pub fn write(key: &str, value: &str) -> String {
    match read(key, value) {
        Ok(Some(same)) if same == value => same,
        Ok(_) | Err(_) => quote(value),
    }
}

/// The value in single quotes.
pub fn quote(value: &str) -> String {
    format!("'{}'", value.replace('\\', "\\\\").replace('\'', "''"))
}

/// Reads text that begins with a quote and may end with a comment.
fn unquote(text: &str) -> Result<String, InvalidLiteral> {
    if !text.starts_with('\'') {
        let straight = text.replace(OPENING_QUOTES, "'");
        return unquote(&straight.replace(TYPOGRAPHIC_DOUBLE_QUOTES, "\""));
    }
    let (mut value, mut rest) = (Vec::new(), &text.as_bytes()[1..]);
    let after = loop {
        let (byte, length) = match rest {
            [] | [b'\\'] => return Err(InvalidLiteral::Unbalanced),
            [b'\'', b'\'', ..] => (b'\'', 2),
            [b'\'', after @ ..] => break text[text.len() - after.len()..].trim_start(),
            [b'\\', b'0'..=b'7', ..] => octal_escape(rest),
            [b'\\', b'b', ..] => (8, 2),
            [b'\\', b'f', ..] => (12, 2),
            [b'\\', b'n', ..] => (b'\n', 2),
            [b'\\', b'r', ..] => (b'\r', 2),
            [b'\\', b't', ..] => (b'\t', 2),
            [b'\\', other, ..] => (*other, 2),
            [other, ..] => (*other, 1),
        };
        value.push(byte);
        rest = &rest[length..];
    };
    if !after.is_empty() && !after.starts_with('#') {
        return Err(InvalidLiteral::Trailing);
    }
    String::from_utf8(value).map_err(|_| InvalidLiteral::Escape)
}

/// The byte that a backslash and up to three octal digits stand for, and their length.
fn octal_escape(escape: &[u8]) -> (u8, usize) {
    let digits = escape[1..].iter().take(3);
    let digits = digits.take_while(|digit| (b'0'..=b'7').contains(*digit));
    digits.fold((0_u8, 1), |(byte, length), digit| {
        (byte.wrapping_mul(8) | (*digit - b'0'), length + 1)
    })
}

fn is_double_quote(c: char) -> bool {
    c == '"' || TYPOGRAPHIC_DOUBLE_QUOTES.contains(&c)
}

/// The text inside one pair of double quotes that encloses all of it.
fn in_double_quotes(text: &str) -> Option<&str> {
    let inner = text.strip_prefix(is_double_quote)?;
    let inner = inner.strip_suffix(is_double_quote)?;
    (!inner.contains(is_double_quote)).then_some(inner)
}

/// Removes the double quotes that users of TOML, YAML or a shell put around a value.
fn scalar(text: &str) -> Result<&str, InvalidLiteral> {
    let is_at_edge = text.starts_with(is_double_quote) || text.ends_with(is_double_quote);
    let has_lone_double = is_at_edge && text.matches(is_double_quote).count() == 1;
    let has_lone_single = text.ends_with('\'') && text.matches('\'').count() == 1;
    if has_lone_double || has_lone_single {
        return Err(InvalidLiteral::Unbalanced);
    }
    Ok(in_double_quotes(text).unwrap_or(text))
}

fn identifier_list(text: &str) -> Result<String, InvalidLiteral> {
    let list = text.replace(TYPOGRAPHIC_DOUBLE_QUOTES, "\"");
    if !list.matches('"').count().is_multiple_of(2) || list.ends_with('\'') {
        Err(InvalidLiteral::Unbalanced)
    } else if in_double_quotes(&list).is_some_and(|inner| inner.contains(',')) {
        Err(InvalidLiteral::QuotedList)
    } else {
        Ok(list)
    }
}

/// Whether the text is like `1,1` or `1,024MB`.
fn is_number_with_comma(text: &str) -> bool {
    let number = text.trim_end_matches(|c: char| c.is_ascii_alphabetic() || c == ' ');
    let is_digits = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    number.contains(',') && number.split(',').all(is_digits)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PATH: &str = "parameters.search_path";
    const PREFIX: &str = "standby.parameters.log_line_prefix";
    const MEMORY: &str = "parameters.work_mem";
    const CUSTOM: &str = "parameters.app.x";
    const SEARCH: &str = "parameters.default_text_search_config";

    #[test]
    fn quotes_are_removed_once_and_every_value_can_be_written() {
        for (key, text, expected) in [
            (PATH, "'app, public'", "app, public"),
            (PATH, r#"'"$user", public'  # it's"#, r#""$user", public"#),
            (PATH, r#""$user", "App""#, r#""$user", "App""#),
            (PATH, r#""App""#, r#""App""#),
            (PATH, r#"'"a, b"'"#, r#""a, b""#),
            (PATH, "‘“$user”, public’", r#""$user", public"#),
            (PATH, "''", ""),
            (PREFIX, "'%m # %p '", "%m # %p "),
            (PREFIX, "%m # %p ", "%m # %p "),
            (PREFIX, r#""%m ""#, "%m "),
            (MEMORY, " 8MB\r", "8MB"),
            (MEMORY, "“8MB”", "8MB"),
            (CUSTOM, r"'it''s \'a\' \\ \t\303\251'", "it's 'a' \\ \té"),
            (CUSTOM, "'''x'''", "'x'"),
            (CUSTOM, "' it’s '", " it’s "),
            (CUSTOM, r#""1,2""#, r#""1,2""#),
            (CUSTOM, r"C:\new", r"C:\new"),
            ("ident.1", r"m /^(.*)$ \1 # why", r"m /^(.*)$ \1 # why"),
            ("mode", r#""strict""#, "strict"),
            (SEARCH, r#""Mine""#, r#""Mine""#),
            (SEARCH, r#""pg_catalog.simple""#, "pg_catalog.simple"),
            ("parameters.application_name", "users'", "users'"),
            ("parameters.syslog_ident", "1,2", "1,2"),
            ("tags.rack", "19\"", "19\""),
            ("tags.rack", r#""r1""#, "r1"),
        ] {
            let expected = Some(expected.to_owned());
            assert_eq!(read(key, text), Ok(expected.clone()), "{text}");
            for value in [expected.as_deref().unwrap(), text] {
                assert_eq!(read(key, &write(key, value)), Ok(Some(value.to_owned())));
            }
        }
        assert_eq!(read(MEMORY, " "), Ok(None));
        assert_eq!(write(PREFIX, "%m [%p] "), "%m [%p] ");
    }

    #[test]
    fn ambiguous_values_name_the_cause() {
        for (key, text, expected) in [
            (MEMORY, "'8MB", InvalidLiteral::Unbalanced),
            (MEMORY, "8MB'", InvalidLiteral::Unbalanced),
            (MEMORY, "\"8MB", InvalidLiteral::Unbalanced),
            (CUSTOM, r"'a\'", InvalidLiteral::Unbalanced),
            (PATH, "\"$user, public", InvalidLiteral::Unbalanced),
            (PATH, "'app', 'public'", InvalidLiteral::Trailing),
            (PATH, "\"app, public\"", InvalidLiteral::QuotedList),
            (CUSTOM, r"'\377'", InvalidLiteral::Escape),
            (MEMORY, "1,5 GB", InvalidLiteral::Comma),
        ] {
            assert_eq!(read(key, text), Err(expected), "{text}");
            if expected != InvalidLiteral::Comma {
                let accepted = accept(key, text).unwrap();
                assert_eq!(accepted.value.as_deref(), Some(text));
                assert!(accepted.warning.unwrap().ends_with(&expected.to_string()));
            }
        }
    }
}
