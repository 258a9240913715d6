//! Reads `ALTER SYSTEM` statements, such as pgtune prints. They are never executed.

use cluster_core::features::settings::literal::{IDENTIFIER_LISTS, InvalidLiteral};

use super::entry::Entry;

const EXPECTED: &str = "expected ALTER SYSTEM SET name = value; or ALTER SYSTEM RESET name;";

enum Token {
    /// A keyword, number or identifier, as written.
    Word(String),
    /// The content of single quotes.
    Text(String),
    /// The content of double quotes.
    Name(String),
    Equals,
    Comma,
}

impl Token {
    fn is(&self, keyword: &str) -> bool {
        matches!(self, Token::Word(word) if word.eq_ignore_ascii_case(keyword))
    }
}

/// Whether an SQL statement begins on this line.
pub(super) fn begins(line: &str) -> bool {
    let first = line.split_whitespace().next().unwrap_or_default();
    first.eq_ignore_ascii_case("alter") || first.eq_ignore_ascii_case("select")
}

/// Reads the first statement, and returns the text after it. A reload has no entry.
pub(super) fn read(text: &str) -> Result<(Option<Entry>, &str), String> {
    let (tokens, rest) = tokens(text)?;
    let (verb, name, tail) = match tokens.as_slice() {
        [select, call] if select.is("select") && call.is("pg_reload_conf()") => {
            return Ok((None, rest));
        }
        [
            alter,
            system,
            verb,
            Token::Word(name) | Token::Name(name),
            tail @ ..,
        ] if alter.is("alter") && system.is("system") && !name.eq_ignore_ascii_case("all") => {
            (verb, name.to_ascii_lowercase(), tail)
        }
        _ => return Err(EXPECTED.to_owned()),
    };
    let value = match tail {
        [] if verb.is("reset") => None,
        [sign, items @ ..]
            if verb.is("set") && (sign.is("to") || matches!(sign, Token::Equals)) =>
        {
            match items {
                [only] if only.is("default") => None,
                _ => Some(list(&name, items)?),
            }
        }
        _ => return Err(EXPECTED.to_owned()),
    };
    let entry = Entry {
        value,
        is_postgres: true,
        ..Entry::new(&format!("parameters.{name}"))
    };
    Ok((Some(entry), rest))
}

/// Joins the items of a value as PostgreSQL does.
fn list(name: &str, tokens: &[Token]) -> Result<String, String> {
    let has_identifiers = IDENTIFIER_LISTS.contains(&name);
    let mut items = Vec::new();
    for item in tokens.split(|token| matches!(token, Token::Comma)) {
        items.push(match item {
            [Token::Text(text)] if has_identifiers && text.contains(',') => {
                return Err(format!(
                    "{name}: in SQL, a quoted list is a single name (quote each name separately)"
                ));
            }
            [Token::Text(text) | Token::Name(text)] if has_identifiers => identifier(text),
            [Token::Word(text) | Token::Text(text) | Token::Name(text)] => text.clone(),
            _ => return Err(format!("{name}: {EXPECTED}")),
        });
    }
    Ok(items.join(", "))
}

fn identifier(name: &str) -> String {
    let is_plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_';
    if name.chars().all(is_plain) {
        name.to_owned()
    } else {
        format!("\"{}\"", name.replace('"', "\"\""))
    }
}

/// The tokens before the first semicolon, and the text after it.
fn tokens(mut text: &str) -> Result<(Vec<Token>, &str), String> {
    let mut found = Vec::new();
    loop {
        text = text.trim_start();
        let mut chars = text.chars();
        let first = chars.next();
        let rest = chars.as_str();
        let (token, rest) = match first {
            None | Some(';') => return Ok((found, rest)),
            Some('-') if rest.starts_with('-') => {
                text = rest.split_once('\n').map_or("", |(_, next)| next);
                continue;
            }
            Some('=') => (Token::Equals, rest),
            Some(',') => (Token::Comma, rest),
            Some('\'') => quoted(rest, '\'', Token::Text)?,
            Some('\u{2018}' | '\u{2019}') => quoted(rest, '\u{2019}', Token::Text)?,
            Some('"') => quoted(rest, '"', Token::Name)?,
            Some('\u{201c}') => quoted(rest, '\u{201d}', Token::Name)?,
            Some(_) => {
                let end = text.find(|c: char| c.is_whitespace() || ";=,'\"".contains(c));
                let (word, rest) = text.split_at(end.unwrap_or(text.len()));
                (Token::Word(word.to_owned()), rest)
            }
        };
        found.push(token);
        text = rest;
    }
}

/// Reads up to the closing quote, which stands for itself if doubled. A backslash is literal.
fn quoted(
    mut text: &str,
    quote: char,
    token: fn(String) -> Token,
) -> Result<(Token, &str), String> {
    let mut content = String::new();
    loop {
        let split = text.split_once(quote);
        let Some((part, rest)) = split.filter(|(part, _)| !part.contains('\n')) else {
            return Err(InvalidLiteral::Unbalanced.to_string());
        };
        content.push_str(part);
        match rest.strip_prefix(quote) {
            Some(more) => text = more,
            None => return Ok((token(content), rest)),
        }
        content.push(quote);
    }
}
