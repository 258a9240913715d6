//! An assignment as a file states it, whatever the file's format.

use cluster_core::features::settings::{key, literal};
use cluster_proto::v1;

/// A key and its literal value.
pub(super) struct Entry {
    /// The line number, if the format has meaningful lines.
    pub line: Option<usize>,
    pub member: Option<String>,
    /// The canonical key, without the member.
    pub key: String,
    /// `None` removes the setting.
    pub value: Option<String>,
    /// Whether it names a parameter as PostgreSQL does, without `parameters.`.
    pub is_postgres: bool,
    /// How an ambiguous value was read.
    pub warning: Option<String>,
}

impl Entry {
    /// An entry without a value. The key may begin with `members.NAME.`.
    pub fn new(key: &str) -> Entry {
        let (member, key) = match key::of_member(key) {
            Some((member, key)) => (Some(member.to_owned()), key),
            None => (None, key),
        };
        Entry {
            line: None,
            member,
            key: key::canonical(key),
            value: None,
            is_postgres: false,
            warning: None,
        }
    }

    /// Takes the key for the name of a PostgreSQL parameter.
    pub fn make_parameter(&mut self) {
        self.key = format!("parameters.{}", self.key);
        self.is_postgres = true;
    }

    /// Reads a value that may be quoted.
    pub fn read_value(&mut self, text: &str) -> Result<(), String> {
        // Removing a parameter that is not set succeeds, which would hide a misspelled key.
        if key::is_bare_parameter(&self.key) && !text.trim().is_empty() {
            self.make_parameter();
        }
        let read = literal::accept(&self.key, text);
        let accepted = read.map_err(|error| format!("{}: {error}", self.key))?;
        (self.value, self.warning) = (accepted.value, accepted.warning);
        Ok(())
    }

    /// The assignment to send. The member removes any quotes that this adds.
    pub fn assignment(&self) -> v1::Assignment {
        let value = match self.value.as_deref() {
            Some("") if key::parameter(&self.key).is_none() => String::new(),
            Some(value) => literal::write(&self.key, value),
            None => String::new(),
        };
        v1::Assignment {
            key: self.key.clone(),
            value,
            member: self.member.clone().unwrap_or_default(),
        }
    }
}
