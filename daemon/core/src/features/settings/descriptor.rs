//! Describes one single-valued setting. The descriptors themselves are in [`super::table`].

use super::change::SettingsChange;
use super::precedence::Precedence;
use super::value::{InvalidValue, Value};
use super::values::Settings;

/// When and where [`Settings::rows`] lists a setting. The order of the rows determines the text of
/// history entries, which members of different versions must agree on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Listed {
    Always,
    /// Unless it has its default.
    IfChanged,
    /// Like `IfChanged`, but after the zones, members, parameters and slots.
    LastIfChanged,
}

/// Adds a value to a change. `None` stands for the default.
pub(super) type Assign = fn(&mut SettingsChange, Option<&str>) -> Result<(), InvalidValue>;

/// Everything that parsing, validation, output and documentation need to know about a setting.
#[derive(Clone, Copy, Debug)]
pub struct Descriptor {
    /// The name for people.
    pub name: &'static str,
    /// The key in stored and exchanged data. It differs from the name if that has changed.
    pub key: &'static str,
    /// The accepted values, in Markdown.
    pub type_name: &'static str,
    /// The description, in Markdown.
    pub help: &'static str,
    /// Whether an empty value is an error. Otherwise it selects the default.
    pub is_required: bool,
    /// Whether it is stored in [`Settings::recovery`].
    pub is_recovery: bool,
    /// Whether `[settings]` in the config file can give its initial value.
    pub is_in_config_file: bool,
    /// The first and last of a range of invalid numbers, and the error message for them.
    pub invalid: Option<(u64, u64, &'static str)>,
    /// How it ranks against the config files.
    pub precedence: Precedence,
    /// The feature version that added it, unless every supported release has it.
    pub since: Option<u32>,
    pub(super) is_named: fn(&SettingsChange) -> bool,
    pub(super) listed: Listed,
    pub(super) suffix: &'static str,
    pub(super) get: fn(&Settings) -> Value,
    pub(super) assign: Assign,
}

impl Descriptor {
    pub(super) const fn stored_as(mut self, key: &'static str) -> Self {
        self.key = key;
        self
    }

    /// Rejects an empty value, and lists the setting even if it has its default.
    pub(super) const fn required(mut self) -> Self {
        self.is_required = true;
        self.with_listing(Listed::Always)
    }

    pub(super) const fn with_precedence(mut self, precedence: Precedence) -> Self {
        self.precedence = precedence;
        self
    }

    pub(super) const fn since(mut self, feature_version: u32) -> Self {
        self.since = Some(feature_version);
        self
    }

    pub(super) const fn in_config_file(mut self) -> Self {
        self.is_in_config_file = true;
        self
    }

    pub(super) const fn with_listing(mut self, listed: Listed) -> Self {
        self.listed = listed;
        self
    }

    /// Rejects the numbers from `first` to `last`. `apply` enforces this, so the range of a
    /// released setting must not change.
    pub(super) const fn rejecting(mut self, first: u64, last: u64, message: &'static str) -> Self {
        self.invalid = Some((first, last, message));
        self
    }

    /// The key in the JSON and YAML output of `clusterctl`, which includes the unit.
    pub fn field(&self) -> String {
        format!("{}{}", self.key, self.suffix)
    }

    /// The value in `settings`.
    pub fn value(&self, settings: &Settings) -> Value {
        (self.get)(settings)
    }

    /// The value in a new cluster.
    pub fn default_value(&self) -> Value {
        self.value(&Settings::default())
    }

    /// Parses a value on its own.
    ///
    /// # Errors
    ///
    /// The text is not of this setting's type.
    pub fn parse(&self, text: &str) -> Result<Value, InvalidValue> {
        let mut change = SettingsChange::default();
        self.add_to(&mut change, text)?;
        Ok(self.value(&change.applied_to(&Settings::default())))
    }

    /// Parses a value and adds it to `change`.
    ///
    /// # Errors
    ///
    /// The text is not of this setting's type.
    pub fn add_to(&self, change: &mut SettingsChange, text: &str) -> Result<(), InvalidValue> {
        let is_default = text.is_empty() && !self.is_required;
        (self.assign)(change, (!is_default).then_some(text))
    }

    /// The key and the formatted value, or `None` if the setting is not listed.
    pub fn row(&self, settings: &Settings) -> Option<(String, String)> {
        let value = self.value(settings);
        (self.listed == Listed::Always || value != self.default_value())
            .then(|| (self.key.to_owned(), value.to_string()))
    }

    /// A `key: message` entry if the value in `settings` is out of range.
    pub(super) fn problem(&self, settings: &Settings) -> Option<String> {
        let (first, last, message) = self.invalid?;
        let number = self.value(settings).number()?;
        (first..=last)
            .contains(&number)
            .then(|| format!("{}: {message}", self.name))
    }
}
