//! Generates the tables of `clusterctl.md` from the clap definition.

use clap::{Arg, ArgAction, Command, CommandFactory as _};
use clusterctl::cli::Arguments;
use clusterctl::cli::help::{ALTERNATIVES, GROUPS};
use clusterctl::exit::EXIT_CODES_HELP;

use super::{assert_generated, table};

/// Formats an argument as `--flag`, `--option VALUE`, `VALUE` or `[VALUE…]`.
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
    match argument.get_long() {
        Some(long) if argument.get_action().takes_values() => format!("--{long} {value}"),
        Some(long) => format!("--{long}"),
        None => value,
    }
}

/// Returns a row for `command`, unless it only groups subcommands, and for each subcommand.
fn rows(parents: &str, command: &Command) -> Vec<Vec<String>> {
    let name = format!("{parents}{}", command.get_name());
    let mut synopsis = vec![name.clone()];
    let mut options = Vec::new();
    for argument in command.get_arguments() {
        if argument.is_positional() || argument.is_required_set() {
            synopsis.push(usage(argument));
        } else {
            let mut option = format!("`{}`", usage(argument));
            if let [default] = argument.get_default_values() {
                option += &format!(" ({})", default.display());
            }
            options.push(option);
        }
    }
    let mut all = Vec::new();
    if !command.is_subcommand_required_set() {
        let about = command.get_about().expect("every command has help text");
        let synopsis = format!("`{}`", synopsis.join(" "));
        all.push(vec![synopsis, about.to_string(), options.join(", ")]);
    }
    for subcommand in command.get_subcommands() {
        let path = format!("{name} {}", subcommand.get_name());
        if ALTERNATIVES.iter().all(|(other, _)| *other != path) {
            all.extend(rows(&format!("{name} "), subcommand));
        }
    }
    all
}

#[test]
fn clusterctl_page_is_current() {
    let root = Arguments::command();
    let mut blocks = Vec::new();
    let rows_of = |path: &str| {
        let command = path
            .split(' ')
            .try_fold(&root, Command::find_subcommand)
            .expect(path);
        rows(path.trim_end_matches(command.get_name()), command)
    };
    for (task, names) in GROUPS {
        let commands = names.split(' ').flat_map(rows_of);
        blocks.push((*task, table("Command | Purpose | Options", commands)));
    }
    let alternatives = ALTERNATIVES.iter().flat_map(|(name, _)| rows_of(name));
    blocks.push((
        "alternatives",
        table("Command | Purpose | Options", alternatives),
    ));
    let options = root.get_arguments().map(|option| {
        let help = option.get_help().expect("every option has help text");
        vec![format!("`{}`", usage(option)), help.to_string()]
    });
    blocks.push(("global options", table("Option | Purpose", options)));
    let codes = EXIT_CODES_HELP.lines().skip(1).map(|line| {
        let cells = line.trim().splitn(2, "  ");
        cells.map(str::to_owned).collect::<Vec<_>>()
    });
    blocks.push(("exit codes", table("Code | Meaning", codes)));
    assert_generated("clusterctl.md", &blocks);
}
