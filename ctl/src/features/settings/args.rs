//! The arguments of the commands for settings.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use cluster_core::features::settings::table::{KEY_PATTERNS, MEMBER_SETTINGS, SETTINGS};

use crate::help_entry::entry;
use crate::options::ChangeArgs;

/// Subcommands of `settings`.
#[derive(Clone, Debug, Subcommand)]
pub enum SettingsCommand {
    /// Show all settings and each member's synchronous priority
    Show,
    /// Change one or more settings atomically
    #[command(after_help = settings_keys())]
    Set(SetSettings),
    /// Edit all settings in an editor (VISUAL or EDITOR)
    #[command(after_help = settings_keys())]
    Edit(ChangeArgs),
    /// Merge a file into the settings, or replace them with it
    Apply(ApplySettings),
    /// Show the latest 20 revisions: who changed what, when and why
    History,
    /// Compare two revisions, or one revision with the current settings
    Diff(Diff),
    /// Restore an earlier revision as a new revision
    Rollback(Rollback),
}

/// Arguments of `settings diff`.
#[derive(Clone, Debug, Args)]
pub struct Diff {
    /// Compare from this revision (see `settings history`)
    #[arg(value_name = "REVISION")]
    pub from: u64,
    /// Compare to this revision (default: the current settings)
    #[arg(value_name = "REVISION")]
    pub to: Option<u64>,
}

/// Arguments of `settings apply`.
#[derive(Clone, Debug, Args)]
pub struct ApplySettings {
    /// Read KEY = VALUE lines, or the JSON, YAML or TSV of `settings show`, from this file (`-`: stdin)
    ///
    /// Settings that the file omits are kept, unless you pass --replace.
    pub file: PathBuf,
    /// Keep the settings that the file omits (default)
    #[arg(long, conflicts_with = "replace")]
    pub merge: bool,
    /// Reset the settings that the file omits to their defaults
    #[arg(long)]
    pub replace: bool,
    /// Dry run and reason.
    #[command(flatten)]
    pub change: ChangeArgs,
}

/// Arguments of `settings rollback`.
#[derive(Clone, Debug, Args)]
pub struct Rollback {
    /// Restore this revision (see `settings history`)
    #[arg(value_name = "REVISION")]
    pub revision: u64,
    /// Dry run and reason.
    #[command(flatten)]
    pub change: ChangeArgs,
}

/// Arguments of `settings set`.
#[derive(Clone, Debug, Args)]
pub struct SetSettings {
    /// Set these keys to these values; an empty value resets a key
    #[arg(required = true, value_name = "KEY=VALUE")]
    pub assignments: Vec<String>,
    /// Change the settings of this member only
    #[arg(long, value_name = "NAME")]
    pub member: Option<String>,
    /// Refuse the change if the settings have changed since this revision
    #[arg(long, value_name = "REVISION")]
    pub expected_revision: Option<u64>,
    /// Dry run and reason.
    #[command(flatten)]
    pub change: ChangeArgs,
}

/// Describes every key of `settings set`.
pub(crate) fn settings_keys() -> String {
    let mut text = "Keys (an empty value resets an optional key):\n".to_owned();
    for setting in SETTINGS {
        let mut help = format!("{} Value: {}.", setting.help, setting.type_name);
        let default = setting.default_value().to_string();
        if !default.is_empty() {
            help += &format!(" Default: {default}.");
        }
        text += &entry(setting.name, &help);
    }
    text.extend(KEY_PATTERNS.iter().map(|(key, _, help)| entry(key, help)));
    text += "\nWith --member (overrides the member's configuration file):\n";
    text.extend(
        MEMBER_SETTINGS
            .iter()
            .map(|(key, _, help)| entry(key, help)),
    );
    text += "\nA schedule is off, 'every 6h', 'daily 02:00', 'weekly sun 02:00' or cron's, in UTC.";
    text.replace('`', "")
}
