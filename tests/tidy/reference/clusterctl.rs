//! Generates the tables of `clusterctl.md` from the clap definition.

use clap::{Arg, ArgAction, Command, CommandFactory as _};
use clusterctl::cli::Arguments;
use clusterctl::exit::EXIT_CODES_HELP;

use super::{assert_generated, code_list, table};

/// The top-level commands of each block. All others go in the block "other commands".
const GROUPS: [(&str, &str); 3] = [
    (
        "inspect commands",
        "list overview topology status doctor explain history events logs bundle version",
    ),
    (
        "operate commands",
        "switchover failover demote-cluster promote-cluster handoff restart reload reinit pause resume \
         cancel flush maintenance settings members local",
    ),
    ("backup commands", "scrub backup restore snapshot dr"),
];
const OTHER: &str = "other commands";

fn group_of(command: &Command) -> &'static str {
    let is_listed = |names: &str| names.split(' ').any(|name| name == command.get_name());
    let group = GROUPS.iter().find(|(_, names)| is_listed(names));
    group.map_or(OTHER, |(block, _)| *block)
}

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
            options.push(usage(argument));
        }
    }
    let mut all = Vec::new();
    if !command.is_subcommand_required_set() {
        let about = command.get_about().expect("every command has help text");
        let synopsis = format!("`{}`", synopsis.join(" "));
        all.push(vec![synopsis, about.to_string(), code_list(&options)]);
    }
    for subcommand in command.get_subcommands() {
        all.extend(rows(&format!("{name} "), subcommand));
    }
    all
}

#[test]
fn clusterctl_page_is_current() {
    let root = Arguments::command();
    let mut blocks = Vec::new();
    for block in GROUPS.iter().map(|(block, _)| *block).chain([OTHER]) {
        let commands = root
            .get_subcommands()
            .filter(|command| group_of(command) == block);
        let commands = commands.flat_map(|command| rows("", command));
        blocks.push((block, table("Command | Purpose | Options", commands)));
    }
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
