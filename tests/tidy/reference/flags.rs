//! Describes commands and flags from their clap definitions. `clusterd-backup`'s tests include this file too.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use clap::builder::PossibleValue;
use clap::{Arg, ArgAction, Command};

use super::markdown::{code_list, table};

/// A flag that has one meaning in this many commands is explained only once.
const MANY: usize = 5;

/// The commands of one program.
pub struct Manual<'a> {
    root: &'a Command,
    /// The paths of subcommands that are not described with their parent.
    separate: Vec<&'a str>,
    /// The meanings of the flags that many commands have, by their usage.
    shared: BTreeMap<String, String>,
    /// The first command that described each other flag, by its description.
    described: BTreeMap<String, String>,
}

impl<'a> Manual<'a> {
    pub fn new(root: &'a Command, separate: Vec<&'a str>) -> Self {
        let mut counts = BTreeMap::new();
        let mut pending: Vec<_> = subcommands(root).collect();
        while let Some(command) = pending.pop() {
            pending.extend(subcommands(command));
            for flag in arguments(command).filter(|argument| !argument.is_positional()) {
                *counts.entry((usage(flag), meaning(flag))).or_insert(0) += 1;
            }
        }
        counts.retain(|_, count| *count >= MANY);
        Self {
            root,
            separate,
            shared: counts.into_keys().collect(),
            described: BTreeMap::new(),
        }
    }

    /// Returns the table of the global flags and those that many commands share.
    pub fn common_flags(&self) -> String {
        let global = arguments(self.root).map(|flag| {
            let meaning = format!("{}{}", meaning(flag), default(flag));
            (usage(flag), meaning)
        });
        let rows = global.chain(self.shared.clone());
        table(
            "Option | Meaning",
            rows.map(|(usage, meaning)| vec![format!("`{usage}`"), meaning]),
        )
    }

    /// Returns a section for each of these commands, such as `flush`, and for their subcommands.
    pub fn sections<'p>(&mut self, paths: impl IntoIterator<Item = &'p str>) -> String {
        let mut sections = Vec::new();
        for path in paths {
            let command = path
                .split(' ')
                .try_fold(self.root, Command::find_subcommand);
            self.add_sections(path, command.expect(path), &mut sections);
        }
        sections.join("\n")
    }

    fn add_sections(&mut self, path: &str, command: &Command, sections: &mut Vec<String>) {
        if !command.is_subcommand_required_set() || arguments(command).next().is_some() {
            sections.push(self.section(path, command));
        }
        for subcommand in subcommands(command) {
            let path = format!("{path} {}", subcommand.get_name());
            if !self.separate.contains(&path.as_str()) {
                self.add_sections(&path, subcommand, sections);
            }
        }
    }

    fn section(&mut self, path: &str, command: &Command) -> String {
        let about = command.get_about().expect("every command has help text");
        let mut text = format!("### {path}\n\n{about}.");
        for alias in command.get_visible_aliases() {
            let _ = write!(text, " Alias: `{alias}`.");
        }
        let (mut items, mut common) = (Vec::new(), Vec::new());
        for argument in arguments(command) {
            let (usage, meaning) = (usage(argument), meaning(argument));
            let default = default(argument);
            let name = format!("`--{}`", argument.get_long().unwrap_or_default());
            if self.shared.get(&usage) == Some(&meaning) {
                common.push(name + &default);
                continue;
            }
            let line = format!("- `{usage}`: {meaning}{default}\n");
            let first = self.described.entry(line.clone()).or_insert(path.into());
            let is_repeated = first != path && !argument.is_positional();
            items.push((is_repeated.then(|| first.clone()), name, line));
        }
        // Consecutive flags that an earlier command has too are replaced by a link to it.
        let mut own = String::new();
        for run in items.chunk_by(|one, next| one.0.is_some() && one.0 == next.0) {
            if let [(Some(first), ..), _, ..] = run {
                let names: Vec<_> = run.iter().map(|(_, name, _)| name.as_str()).collect();
                let (names, anchor) = (names.join(", "), first.replace(' ', "-"));
                let _ = writeln!(own, "- {names}: As for [`{first}`](#{anchor})");
            } else {
                own += &run[0].2;
            }
        }
        if !common.is_empty() {
            let _ = write!(text, " Takes {}.", common.join(", "));
        }
        format!("{text}\n\n{own}").trim_end().to_owned() + "\n"
    }
}

/// Returns the subcommands that the help shows.
pub fn subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|it| !it.is_hide_set())
}

fn arguments(command: &Command) -> impl Iterator<Item = &Arg> {
    command.get_arguments().filter(|it| !it.is_hide_set())
}

/// Formats an argument as `--flag`, `-o/--option VALUE`, `VALUE` or `[VALUE…]`.
fn usage(argument: &Arg) -> String {
    let names = argument.get_value_names().unwrap_or_default();
    let mut value = names.first().map(ToString::to_string).unwrap_or_default();
    let is_optional = if argument.is_positional() {
        if matches!(argument.get_action(), ArgAction::Append) {
            value.push('…');
        }
        !argument.is_required_set()
    } else {
        let count = argument.get_num_args();
        count.is_some_and(|count| count.min_values() == 0)
    };
    if is_optional {
        value = format!("[{value}]");
    }
    let short = argument.get_short().map(|short| format!("-{short}/"));
    let short = short.unwrap_or_default();
    match argument.get_long() {
        Some(long) if argument.get_action().takes_values() => format!("{short}--{long} {value}"),
        Some(long) => format!("{short}--{long}"),
        None => value,
    }
}

/// Returns the help of an argument, with its choices and environment variable.
fn meaning(argument: &Arg) -> String {
    let help = argument.get_help().expect("every argument has help text");
    let mut text = help.to_string();
    // The page links to the syntax of durations, instead of giving examples for every timeout.
    if let (Some("timeout"), Some(start)) = (argument.get_long(), text.find(", e.g. ")) {
        let rest = text[start..].find([';', '(']);
        text.replace_range(start..rest.map_or(text.len(), |rest| start + rest), "");
    }
    if argument.get_action().takes_values() && !argument.is_hide_possible_values_set() {
        let mut choices = argument.get_possible_values();
        choices.retain(|choice| !choice.is_hide_set());
        let names: Vec<_> = choices.iter().map(PossibleValue::get_name).collect();
        if !names.is_empty() {
            let _ = write!(text, " ({})", code_list(&names));
        }
    }
    if let Some(variable) = argument.get_env() {
        let _ = write!(text, " (`${}`)", variable.display());
    }
    text
}

fn default(argument: &Arg) -> String {
    match argument.get_default_values() {
        [value] => format!(" [`{}`]", value.display()),
        _ if argument.is_required_set() && !argument.is_positional() => " [required]".to_owned(),
        _ => String::new(),
    }
}
