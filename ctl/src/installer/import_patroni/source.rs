//! A mapping of a Patroni configuration that accounts for each of its keys.
//!
//! Reading a key removes it, and a value of the wrong type is recorded as an error. The keys that
//! are left when the mapping is dropped are reported, so none can be lost unnoticed.

use std::cell::RefCell;
use std::fmt::Display;
use std::rc::Rc;

use cluster_core::base::units;

use super::yaml::{self, Entries, Node};

/// What the operator must be told about a configuration.
#[derive(Debug, Default)]
pub struct Findings {
    /// Unconverted settings: key path and advice.
    pub unconverted: Vec<(String, String)>,
    /// Errors that prevent the import.
    pub problems: Vec<String>,
}

/// The unconsumed keys of a mapping, and its path within the document.
pub struct Source {
    path: String,
    /// Follows each path, to show which document it belongs to.
    label: &'static str,
    entries: Entries,
    findings: Rc<RefCell<Findings>>,
}

impl Source {
    /// Wraps a whole document.
    pub fn new(entries: Entries, label: &'static str, findings: &Rc<RefCell<Findings>>) -> Source {
        Source {
            path: String::new(),
            label,
            entries,
            findings: Rc::clone(findings),
        }
    }

    fn path_of(&self, key: &str) -> String {
        format!("{}{key}{}", self.path, self.label)
    }

    /// Reports that `key` is not converted, or that its effect changes.
    pub fn note(&self, key: &str, advice: impl Display) {
        let entry = (self.path_of(key), advice.to_string());
        self.findings.borrow_mut().unconverted.push(entry);
    }

    /// Records an error in `key`.
    pub fn problem(&self, key: &str, text: impl Display) {
        let message = format!("{}: {text}", self.path_of(key));
        self.findings.borrow_mut().problems.push(message);
    }

    /// The unconsumed keys, including those without a value.
    pub fn keys(&self) -> Vec<String> {
        self.entries.keys().cloned().collect()
    }

    /// The value of `key`, without consuming it.
    pub fn peek(&self, key: &str) -> Option<&Node> {
        self.entries.get(key).filter(|node| **node != Node::Null)
    }

    fn take(&mut self, key: &str) -> Option<Node> {
        self.entries.remove(key).filter(|node| *node != Node::Null)
    }

    /// Consumes and reports `key`, if it has a value.
    pub fn skip(&mut self, key: &str, advice: impl Display) {
        if self.take(key).is_some() {
            self.note(key, advice);
        }
    }

    /// Consumes keys whose effect is kept by other means.
    pub fn ignore(&mut self, keys: &[impl AsRef<str>]) {
        for key in keys {
            self.take(key.as_ref());
        }
    }

    /// Consumes and reports all remaining keys.
    pub fn skip_rest(&mut self, advice: &str) {
        for key in self.keys() {
            self.skip(&key, advice);
        }
    }

    /// Consumes a mapping. An absent one is empty.
    pub fn map(&mut self, key: &str) -> Source {
        let entries = match self.take(key) {
            Some(Node::Map(entries)) => entries,
            None => Entries::new(),
            Some(_) => {
                self.problem(key, "expected a mapping");
                Entries::new()
            }
        };
        Source {
            path: format!("{}{key}.", self.path),
            label: self.label,
            entries,
            findings: Rc::clone(&self.findings),
        }
    }

    /// Consumes a scalar and returns it in PostgreSQL's notation.
    pub fn scalar(&mut self, key: &str) -> Option<String> {
        let text = self.take(key)?.text();
        if text.is_none() {
            self.problem(key, "expected a single value");
        }
        text
    }

    /// Like [`Source::scalar`], but an empty string counts as unset.
    pub fn text(&mut self, key: &str) -> Option<String> {
        self.scalar(key).filter(|text| !text.trim().is_empty())
    }

    /// Consumes a password. No message contains it.
    pub fn password(&mut self, key: &str) -> Option<String> {
        // The spelling of these is lost in parsing.
        if matches!(self.peek(key), Some(Node::Boolean(_) | Node::Float(_))) {
            self.problem(key, "is read as a boolean or a number (quote it)");
        }
        let password = self.text(key)?;
        if password.trim_end() != password {
            self.note(key, "trailing white space is not part of the new password");
        }
        Some(password)
    }

    /// Consumes a scalar and converts it. `expected` describes the values that `convert` accepts.
    pub fn parsed<T>(
        &mut self,
        key: &str,
        expected: &str,
        convert: impl FnOnce(&str) -> Option<T>,
    ) -> Option<T> {
        let text = self.text(key)?;
        let value = convert(text.trim());
        if value.is_none() {
            self.problem(key, format!("`{text}` is not {expected}"));
        }
        value
    }

    /// Consumes a boolean.
    pub fn boolean(&mut self, key: &str) -> Option<bool> {
        self.parsed(key, "a boolean", units::boolean)
    }

    /// Consumes an integer.
    pub fn integer(&mut self, key: &str) -> Option<i64> {
        self.parsed(key, "an integer", |text| {
            i64::try_from(yaml::integer(text)?).ok()
        })
    }

    fn items(&mut self, key: &str) -> Vec<Node> {
        match self.take(key) {
            None => Vec::new(),
            Some(Node::List(mut items)) => {
                items.retain(|item| *item != Node::Null);
                items
            }
            Some(other) => vec![other],
        }
    }

    /// Consumes a list of scalars. A single scalar is a list of one.
    pub fn list(&mut self, key: &str) -> Vec<String> {
        let texts: Option<Vec<String>> = self.items(key).iter().map(Node::text).collect();
        if texts.is_none() {
            let text = "expected a list of single values (quote an item that contains `: `)";
            self.problem(key, text);
        }
        texts.unwrap_or_default()
    }

    /// Consumes command-line options: a list of flags and `name: value` pairs, or a mapping.
    pub fn options(&mut self, key: &str) -> Vec<(String, Option<String>)> {
        let mut options = Vec::new();
        for item in self.items(key) {
            let pairs = match item {
                Node::Map(pairs) => pairs,
                Node::Text(flag) => Entries::from([(flag, Node::Null)]),
                _ => {
                    self.problem(key, "expected options, as `name` or `name: value`");
                    continue;
                }
            };
            for (name, value) in pairs {
                if matches!(value, Node::List(_) | Node::Map(_)) {
                    self.problem(key, format!("{name}: expected a single value"));
                }
                options.push((name, value.text()));
            }
        }
        options
    }

    /// Consumes all remaining keys, which must be scalars.
    pub fn scalars(&mut self) -> Vec<(String, String)> {
        let keys = self.keys().into_iter();
        keys.filter_map(|key| self.scalar(&key).map(|value| (key, value)))
            .collect()
    }
}

impl Drop for Source {
    fn drop(&mut self) {
        self.skip_rest(
            "unknown setting, or not in the section where Patroni reads it; check whether anything \
             depends on it",
        );
    }
}
