//! A Patroni YAML document whose keys are removed as they are converted, so that the remaining ones
//! can be reported.

use std::collections::BTreeMap;

use serde_yaml_ng::Value;

/// The unconsumed keys of a mapping, and its path within the document.
#[derive(Clone, Debug, Default)]
pub struct Source {
    path: String,
    entries: BTreeMap<String, Value>,
}

/// Why a Patroni configuration could not be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The file is unreadable.
    #[error(transparent)]
    File(#[from] std::io::Error),
    /// The text is not valid YAML.
    #[error(transparent)]
    Yaml(#[from] serde_yaml_ng::Error),
    /// The document is a scalar or a sequence.
    #[error("expected a YAML mapping")]
    NotMapping,
}

impl Source {
    /// Parses a YAML document.
    ///
    /// # Errors
    /// The text is not valid YAML or not a mapping.
    pub fn read(text: &str) -> Result<Source, ReadError> {
        let value: Value = serde_yaml_ng::from_str(text)?;
        match value {
            Value::Mapping(_) => Ok(Source::from_value(String::new(), value)),
            _ => Err(ReadError::NotMapping),
        }
    }

    fn from_value(path: String, value: Value) -> Source {
        let mut entries = BTreeMap::new();
        if let Value::Mapping(mapping) = value {
            for (key, value) in mapping {
                entries.insert(text(&key).unwrap_or_default(), value);
            }
        }
        Source { path, entries }
    }

    /// Returns the dotted path of `key` within the document.
    pub fn path_of(&self, key: &str) -> String {
        if self.path.is_empty() {
            key.to_owned()
        } else {
            format!("{}.{key}", self.path)
        }
    }

    /// Removes and returns a mapping, or an empty one if the key is absent.
    pub fn map(&mut self, key: &str) -> Source {
        let path = self.path_of(key);
        match self.entries.remove(key) {
            Some(value @ Value::Mapping(_)) => Source::from_value(path, value),
            Some(other) => {
                // Not a mapping: put it back so that it is reported as unconverted.
                self.entries.insert(key.to_owned(), other);
                Source::from_value(path, Value::Null)
            }
            None => Source::from_value(path, Value::Null),
        }
    }

    /// Removes a scalar and returns it as text.
    pub fn text(&mut self, key: &str) -> Option<String> {
        let found = self.entries.get(key).and_then(text)?;
        self.entries.remove(key);
        Some(found)
    }

    /// Removes and returns a boolean.
    pub fn boolean(&mut self, key: &str) -> Option<bool> {
        let found = match self.entries.get(key)? {
            Value::Bool(value) => Some(*value),
            other => match text(other)?.to_ascii_lowercase().as_str() {
                "true" | "on" | "yes" => Some(true),
                "false" | "off" | "no" => Some(false),
                _ => None,
            },
        }?;
        self.entries.remove(key);
        Some(found)
    }

    /// Removes and returns a list. Mapping items, such as initdb options, become `key: value`.
    pub fn list(&mut self, key: &str) -> Vec<String> {
        let Some(Value::Sequence(list)) = self.entries.get(key) else {
            return Vec::new();
        };
        let found = list.iter().map(|value| match value {
            Value::Mapping(pairs) => pairs
                .iter()
                .map(|(key, value)| {
                    let value = text(value).unwrap_or_default();
                    format!("{}: {value}", text(key).unwrap_or_default())
                })
                .collect::<Vec<_>>()
                .join(", "),
            other => text(other).unwrap_or_default(),
        });
        let found = found.collect();
        self.entries.remove(key);
        found
    }

    /// Removes and returns all scalars.
    pub fn texts(&mut self) -> Vec<(String, String)> {
        let all = self.entries.iter();
        let found: Vec<(String, String)> = all
            .filter_map(|(key, value)| Some((key.clone(), text(value)?)))
            .collect();
        for (key, _) in &found {
            self.entries.remove(key);
        }
        found
    }

    /// Removes and returns all mappings.
    pub fn maps(&mut self) -> Vec<(String, Source)> {
        let is_map = |(_, value): &(&String, &Value)| matches!(value, Value::Mapping(_));
        let names = self.entries.iter().filter(is_map);
        let names: Vec<String> = names.map(|(key, _)| key.clone()).collect();
        let maps = names.into_iter().map(|name| {
            let map = self.map(&name);
            (name, map)
        });
        maps.collect()
    }

    /// Removes a key of any type. Returns whether it had a non-null value.
    pub fn discard(&mut self, key: &str) -> bool {
        !matches!(self.entries.remove(key), None | Some(Value::Null))
    }

    /// Returns the paths of the keys that have not been consumed.
    pub fn remaining(&self) -> Vec<String> {
        let entries = self.entries.iter();
        entries
            .filter(|(_, value)| !matches!(value, Value::Null))
            .map(|(key, _)| self.path_of(key))
            .collect()
    }
}

/// Formats a scalar in PostgreSQL's notation.
fn text(value: &Value) -> Option<String> {
    match value {
        Value::Bool(true) => Some("on".to_owned()),
        Value::Bool(false) => Some("off".to_owned()),
        Value::Number(number) => Some(number.to_string()),
        Value::String(text) => Some(text.clone()),
        _ => None,
    }
}
