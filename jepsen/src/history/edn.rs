//! Reads and writes the subset of EDN that histories use: nil, booleans, integers, keywords,
//! strings, vectors and maps.

use std::fmt;

use anyhow::{Context, Result, bail, ensure};

/// An EDN value.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Edn {
    /// `nil`.
    Nil,
    /// `true`, `false`.
    Bool(bool),
    /// `7`.
    Integer(i64),
    /// `:append`, stored without the colon.
    Keyword(String),
    /// `"n2"`.
    Text(String),
    /// `[1 2]`.
    Vector(Vec<Edn>),
    /// `{:a 1}`, in insertion order.
    Map(Vec<(Edn, Edn)>),
}

impl Edn {
    /// Creates a keyword.
    pub fn keyword(word: &str) -> Self {
        Edn::Keyword(word.to_owned())
    }

    /// Creates a vector of integers.
    pub fn integers(numbers: impl IntoIterator<Item = i64>) -> Self {
        Edn::Vector(numbers.into_iter().map(Edn::Integer).collect())
    }

    /// Creates a map with keywords as keys.
    pub fn map<'a>(entries: impl IntoIterator<Item = (&'a str, Edn)>) -> Self {
        let entries = entries.into_iter();
        Edn::Map(
            entries
                .map(|(key, value)| (Edn::keyword(key), value))
                .collect(),
        )
    }

    /// The value of an integer.
    pub fn integer(&self) -> Option<i64> {
        match self {
            Edn::Integer(number) => Some(*number),
            _ => None,
        }
    }

    /// The text of a keyword or string.
    pub fn as_str(&self) -> Option<&str> {
        match self {
            Edn::Keyword(word) | Edn::Text(word) => Some(word),
            _ => None,
        }
    }

    /// The elements of a vector.
    pub fn elements(&self) -> Option<&[Edn]> {
        match self {
            Edn::Vector(elements) => Some(elements),
            _ => None,
        }
    }

    /// The elements of a vector of integers.
    pub fn numbers(&self) -> Option<Vec<i64>> {
        self.elements()?.iter().map(Edn::integer).collect()
    }

    /// Looks up a keyword in a map.
    pub fn get(&self, key: &str) -> Option<&Edn> {
        let Edn::Map(entries) = self else { return None };
        let found = entries
            .iter()
            .find(|(name, _)| matches!(name, Edn::Keyword(word) if word == key));
        found.map(|(_, value)| value)
    }

    /// Parses exactly one value.
    ///
    /// # Errors
    /// The text is not in the supported subset of EDN.
    pub fn parse(text: &str) -> Result<Self> {
        let mut reader = Reader { rest: text };
        let value = reader.value()?;
        reader.skip();
        ensure!(
            reader.rest.is_empty(),
            "unexpected text after the EDN value: {:?}",
            reader.rest
        );
        Ok(value)
    }
}

impl fmt::Display for Edn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Edn::Nil => f.write_str("nil"),
            Edn::Bool(flag) => write!(f, "{flag}"),
            Edn::Integer(number) => write!(f, "{number}"),
            Edn::Keyword(word) => write!(f, ":{word}"),
            Edn::Text(text) => {
                let escaped = text.replace('\\', "\\\\").replace('"', "\\\"");
                write!(f, "\"{}\"", escaped.replace('\n', "\\n"))
            }
            Edn::Vector(elements) => {
                f.write_str("[")?;
                for (index, element) in elements.iter().enumerate() {
                    let separator = if index > 0 { " " } else { "" };
                    write!(f, "{separator}{element}")?;
                }
                f.write_str("]")
            }
            Edn::Map(entries) => {
                f.write_str("{")?;
                for (index, (key, value)) in entries.iter().enumerate() {
                    let separator = if index > 0 { " " } else { "" };
                    write!(f, "{separator}{key} {value}")?;
                }
                f.write_str("}")
            }
        }
    }
}

/// A parser over the remaining input.
struct Reader<'a> {
    rest: &'a str,
}

impl<'a> Reader<'a> {
    /// Skips whitespace, which in EDN includes commas.
    fn skip(&mut self) {
        self.rest = self
            .rest
            .trim_start_matches(|c: char| c.is_whitespace() || c == ',');
    }

    fn take(&mut self, begin: char) -> bool {
        self.skip();
        let after = self.rest.strip_prefix(begin);
        self.rest = after.unwrap_or(self.rest);
        after.is_some()
    }

    fn value(&mut self) -> Result<Edn> {
        if self.take('[') {
            return Ok(Edn::Vector(self.until(']')?));
        }
        if self.take('{') {
            let flat = self.until('}')?;
            ensure!(flat.len() % 2 == 0, "EDN map has a key without a value");
            let pairs = flat.as_chunks().0.iter().cloned();
            return Ok(Edn::Map(pairs.map(|[key, value]| (key, value)).collect()));
        }
        if self.take('"') {
            return self.text();
        }
        let is_end = |c: char| c.is_whitespace() || ",[]{}\"".contains(c);
        let end = self.rest.find(is_end).unwrap_or(self.rest.len());
        let (word, rest) = self.rest.split_at(end);
        self.rest = rest;
        match (word, word.strip_prefix(':')) {
            ("nil", _) => Ok(Edn::Nil),
            ("true", _) => Ok(Edn::Bool(true)),
            ("false", _) => Ok(Edn::Bool(false)),
            (_, Some(word)) => Ok(Edn::keyword(word)),
            _ => {
                let number = word.parse();
                Ok(Edn::Integer(
                    number.with_context(|| format!("invalid EDN token {word:?}"))?,
                ))
            }
        }
    }

    fn until(&mut self, end: char) -> Result<Vec<Edn>> {
        let mut elements = Vec::new();
        while !self.take(end) {
            ensure!(!self.rest.is_empty(), "missing closing {end}");
            elements.push(self.value()?);
        }
        Ok(elements)
    }

    fn text(&mut self) -> Result<Edn> {
        let (mut text, mut is_escaped) = (String::new(), false);
        for (index, c) in self.rest.char_indices() {
            match (is_escaped, c) {
                (true, 'n') => text.push('\n'),
                (true, c) => text.push(c),
                (false, '"') => {
                    self.rest = &self.rest[index + 1..];
                    return Ok(Edn::Text(text));
                }
                (false, '\\') => {
                    is_escaped = true;
                    continue;
                }
                (false, c) => text.push(c),
            }
            is_escaped = false;
        }
        bail!("unterminated EDN string")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_round_trip() {
        let text =
            r#"{:index 0 :value [[:append 12 -7] [:r 9 nil]] :ok true :node "a \"b\" \\ c"}"#;
        let value = Edn::parse(text).unwrap();
        assert_eq!(value.to_string(), text);
        assert_eq!(Edn::parse("[1, 2]").unwrap(), Edn::integers([1, 2]));
        let line = Edn::Text("one\ntwo".to_owned()).to_string();
        assert!(!line.contains('\n'), "an event must fit on one line");
        assert_eq!(Edn::parse(&line).unwrap(), Edn::Text("one\ntwo".to_owned()));
    }

    #[test]
    fn invalid_edn_is_rejected() {
        for text in ["[1", "{:a}", "1 2", "\"a", "x", "", "}"] {
            assert!(Edn::parse(text).is_err(), "{text:?}");
        }
    }
}
