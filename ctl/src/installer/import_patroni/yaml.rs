//! Reads YAML as Patroni does: version 1.1 scalars, merge keys, and the last of duplicate keys.

use std::collections::BTreeMap;
use std::fmt;

use serde::de::{self, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};

/// The entries of a YAML mapping.
pub type Entries = BTreeMap<String, Node>;

/// A YAML value.
#[derive(Clone, Debug, PartialEq)]
pub enum Node {
    /// No value.
    Null,
    /// An unquoted boolean.
    Boolean(bool),
    /// An unquoted integer.
    Integer(i128),
    /// An unquoted number with a fraction or an exponent.
    Float(f64),
    /// Any other scalar.
    Text(String),
    /// A sequence.
    List(Vec<Node>),
    /// A mapping.
    Map(Entries),
}

impl Node {
    /// Formats a scalar in PostgreSQL's notation.
    pub fn text(&self) -> Option<String> {
        match self {
            Node::Boolean(true) => Some("on".to_owned()),
            Node::Boolean(false) => Some("off".to_owned()),
            Node::Integer(number) => Some(number.to_string()),
            Node::Float(number) => Some(number.to_string()),
            Node::Text(text) => Some(text.clone()),
            Node::Null | Node::List(_) | Node::Map(_) => None,
        }
    }
}

/// Parses one document.
pub fn parse(document: &str) -> Result<Node, serde_yaml_ng::Error> {
    crate::host::yaml_limits::check(document)?;
    Reader { document }.deserialize(serde_yaml_ng::Deserializer::from_str(document))
}

/// Merges `changes` into `entries`. Mappings are merged recursively, and a null removes its key.
pub fn patch(entries: &mut Entries, changes: Entries) {
    for (key, change) in changes {
        let merged = match (entries.remove(&key), change) {
            (_, Node::Null) => continue,
            (Some(Node::Map(mut inner)), Node::Map(changes)) => {
                patch(&mut inner, changes);
                Node::Map(inner)
            }
            (_, change) => change,
        };
        entries.insert(key, merged);
    }
}

/// Parses a decimal, octal (`010`) or hexadecimal (`0x10`) integer, as `strtol` does.
pub fn integer(text: &str) -> Option<i128> {
    let text = text.trim();
    let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
    let (digits, radix) = match unsigned.strip_prefix("0x") {
        Some(digits) => (digits, 16),
        None if unsigned.starts_with('0') => (unsigned, 8),
        None => (unsigned, 10),
    };
    if digits.starts_with(['-', '+']) {
        return None;
    }
    let number = i128::from_str_radix(digits, radix).ok()?;
    Some(if text.starts_with('-') {
        -number
    } else {
        number
    })
}

/// Resolves an unquoted scalar that YAML 1.2 considers a string.
fn unquoted(text: &str) -> Node {
    match text {
        "yes" | "Yes" | "YES" | "on" | "On" | "ON" => Node::Boolean(true),
        "no" | "No" | "NO" | "off" | "Off" | "OFF" => Node::Boolean(false),
        _ => Some(text)
            .filter(|text| !text.starts_with('_'))
            .and_then(|text| integer(&text.replace('_', "")))
            .map_or_else(|| Node::Text(text.to_owned()), Node::Integer),
    }
}

#[derive(Clone, Copy)]
struct Reader<'a> {
    document: &'a str,
}

impl<'de> DeserializeSeed<'de> for Reader<'_> {
    type Value = Node;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Node, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Reader<'_> {
    type Value = Node;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("a value without a tag (quote a value that starts with `!`)")
    }

    fn visit_unit<E: de::Error>(self) -> Result<Node, E> {
        Ok(Node::Null)
    }

    fn visit_none<E: de::Error>(self) -> Result<Node, E> {
        Ok(Node::Null)
    }

    fn visit_bool<E: de::Error>(self, value: bool) -> Result<Node, E> {
        Ok(Node::Boolean(value))
    }

    fn visit_i64<E: de::Error>(self, value: i64) -> Result<Node, E> {
        Ok(Node::Integer(value.into()))
    }

    fn visit_u64<E: de::Error>(self, value: u64) -> Result<Node, E> {
        Ok(Node::Integer(value.into()))
    }

    fn visit_i128<E: de::Error>(self, value: i128) -> Result<Node, E> {
        Ok(Node::Integer(value))
    }

    fn visit_u128<E: de::Error>(self, value: u128) -> Result<Node, E> {
        Ok(Node::Text(value.to_string()))
    }

    fn visit_f64<E: de::Error>(self, value: f64) -> Result<Node, E> {
        Ok(Node::Float(value))
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Node, E> {
        Ok(Node::Text(text.to_owned()))
    }

    /// The parser does not expose a scalar's style, but a borrowed one is a slice of the document,
    /// so the preceding byte shows whether it was quoted.
    fn visit_borrowed_str<E: de::Error>(self, text: &'de str) -> Result<Node, E> {
        let start = self.document.as_ptr().addr();
        let before = text.as_ptr().addr().checked_sub(start + 1);
        match before.and_then(|offset| self.document.as_bytes().get(offset)) {
            None | Some(b'"' | b'\'') => Ok(Node::Text(text.to_owned())),
            Some(_) => Ok(unquoted(text)),
        }
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<Node, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = access.next_element_seed(self)? {
            items.push(item);
        }
        Ok(Node::List(items))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<Node, A::Error> {
        let (mut entries, mut inherited) = (Entries::new(), Vec::new());
        while let Some(key) = access.next_key::<String>()? {
            match access.next_value_seed(self)? {
                Node::List(items) if key == "<<" => inherited.extend(items),
                value if key == "<<" => inherited.push(value),
                value => {
                    entries.insert(key, value);
                }
            }
        }
        for defaults in inherited {
            let Node::Map(defaults) = defaults else {
                return Err(de::Error::custom("`<<` must refer to a mapping"));
            };
            for (key, value) in defaults {
                entries.entry(key).or_insert(value);
            }
        }
        Ok(Node::Map(entries))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(text: &str) -> Entries {
        match parse(text).expect("valid YAML") {
            Node::Map(entries) => entries,
            other => panic!("not a mapping: {other:?}"),
        }
    }

    #[test]
    fn only_unquoted_scalars_follow_yaml_1_1() {
        let text = |text: &str| Node::Text(text.to_owned());
        for (written, expected) in [
            ("yes", Node::Boolean(true)),
            ("Off", Node::Boolean(false)),
            ("0600", Node::Integer(384)),
            ("1_048_576", Node::Integer(1_048_576)),
            ("0089", text("0089")),
            ("'yes'", text("yes")),
            ("\"0600\"", text("0600")),
            ("n", text("n")),
        ] {
            let document = format!("\u{feff}a: é\r\nkey: {written} # comment\r\n");
            let document = cluster_host::text::read_from(document.as_bytes()).unwrap();
            assert_eq!(entries(&document)["key"], expected, "{written}");
        }
    }

    #[test]
    fn own_keys_override_merged_ones_and_the_last_duplicate_wins() {
        let read = entries("a: &a {x: 1, y: 1}\nb: {y: 2, <<: *a, z: 2, z: 3}");
        assert_eq!(read["b"], Node::Map(entries("{x: 1, y: 2, z: 3}")));
    }
}
