//! The layout of `--help`: commands grouped by task, and their examples.

use std::ffi::OsString;

use clap::{Arg, ArgAction, Command};

use crate::exit::EXIT_CODES_HELP;
use crate::help_entry::entry;

/// Each task with its top-level commands, in the order of the help and of the manual.
#[rustfmt::skip]
pub const GROUPS: &[(&str, &str)] = &[
    ("Set up", "init invite join members import-patroni unmanage demo"),
    ("Inspect", "status list doctor explain history logs sessions bundle"),
    ("Operate", "settings switchover restart reload upgrade maintenance stop start webhook pause resume cancel local"),
    ("Repair", "failover reinit scrub recover"),
    ("Back up and restore", "backup restore snapshot dr"),
    ("Run a second site", "site handoff promote-cluster demote-cluster"),
    ("Secure", "tls token secret access audit"),
    ("Connect and script", "endpoint dsn query wait completions version"),
];

/// The commands that only the longer help lists.
const EXPERT: &str = "import-patroni unmanage explain bundle pause resume local failover scrub recover \
    snapshot dr site handoff promote-cluster demote-cluster access audit completions";
const HELP_ALL: &str = "help-all";

/// Commands that remain for scripts and Patroni's users, each with the one to learn instead.
pub const ALTERNATIVES: &[(&str, &str)] = &[
    ("overview", "status"),
    ("topology", "list"),
    ("events", "history"),
    ("flush", "cancel"),
];

/// Command lines. Each appears in the help of every command that it starts with.
pub const EXAMPLES: &[&str] = &[
    "init --cluster shop --allow 10.0.0.0/24",
    "init --adopt --dry-run",
    "init --cluster west --follow",
    "invite --expires-in 30min",
    "invite --site",
    "join --name db2",
    "join --adopt",
    "unmanage --dry-run",
    "unmanage --standby",
    "members add db4 --peer 10.0.0.4:8009",
    "members remove db3 --dry-run",
    "members replace db3",
    "import-patroni patroni.yml --members db1=10.0.0.1,db2=10.0.0.2,db3=10.0.0.3",
    "demo --keep",
    "status --watch",
    "list --extended -o json",
    "doctor",
    "explain db2",
    "history -n 20",
    "history --since 12h",
    "history --follow --verbose",
    "logs -n 50 --follow",
    "logs --member db2",
    "sessions",
    "sessions --statements -n 5",
    "bundle incident.tar.zst",
    "settings show",
    "settings set mode=strict parameters.work_mem=64MB",
    "settings set 'backup_schedule=daily 02:00' 'verify_schedule=0 4 * * sun'",
    "settings set --member db3 nofailover=true",
    "settings rollback 12 --dry-run",
    "switchover --to db2 --reason 'kernel update'",
    "restart db3",
    "restart --pending",
    "reload db1 db2",
    "maintenance on db3 --for 2h",
    "maintenance off db3",
    "stop --reason weekend",
    "start",
    "pause --reason 'network work'",
    "resume",
    "cancel 5f3a9c0e12b4d678",
    "cancel switchover",
    "cancel schedule",
    "local log-level debug",
    "local probe /primary",
    "local move db1=10.1.0.1 db2=10.1.0.2 db3=10.1.0.3",
    "failover --to db2 --dry-run",
    "reinit db3 --from-backup",
    "scrub --status",
    "recover --lost db1,db2 --dry-run",
    "backup enable /mnt/backups/main",
    "backup enable s3://bucket/main --credentials s3.toml --dry-run",
    "backup disable --dry-run",
    "backup create --full",
    "backup list",
    "backup verify --level archive",
    "backup prune --keep-window 14d --dry-run",
    "upgrade --to 18 --dry-run",
    "upgrade confirm",
    "restore --to '15 minutes ago' --dry-run",
    "restore --to '2026-11-21 10:00:00 UTC' --sandbox",
    "restore --table orders --to '15 minutes ago'",
    "restore confirm",
    "snapshot create --member db2",
    "dr status",
    "dr drill failover --dry-run",
    "dr report --since 90d --html report.html",
    "site pair --other-endpoints dr1:8009 --other-token-file dr-token",
    "site switchover --dry-run",
    "handoff database --oldest-acceptable '5 minutes ago'",
    "promote-cluster --dry-run",
    "demote-cluster --to dr1,dr2,dr3:5432 --dry-run",
    "tls issue alice --role operator --out alice-tls",
    "token create deploy --role operator --expires-in 30d",
    "secret rotate replication-password admin-token --dry-run",
    "webhook add chat --format slack --url-file chat.url",
    "webhook test chat",
    "access whoami",
    "audit list --since 12h",
    "endpoint enable --primary-vip 10.0.0.100 --primary-name db.example.com",
    "endpoint enable --vip 10.0.0.102 --name pool.example.com",
    "endpoint status",
    "endpoint invite shop",
    "endpoint attach - --passfile .pgpass",
    "dsn --role replica",
    "dsn --pooled --form jdbc --dbname app",
    "query -c 'SELECT now()'",
    "wait --healthy --timeout 5min",
    "completions bash",
    "version",
];

/// Lets the derived parser finish its help once all subcommands are defined.
pub(crate) trait TaskHelp {
    fn with_task_help(self) -> Self;
}

impl TaskHelp for Command {
    fn with_task_help(self) -> Self {
        let mut text = command_list(&self, |name| !is_expert(name));
        text += "\nRun `clusterctl --help-all` for all commands, including those for disasters.\n";
        text += &options(&self);
        text += &format!("\n\n{EXIT_CODES_HELP}");
        let all = Arg::new(HELP_ALL).long(HELP_ALL).action(ArgAction::Help);
        self.arg(all.help("List all commands (in place of a command)"))
            .help_template(text)
            .mut_subcommands(|command| finish_subcommand(command, ""))
    }
}

/// Makes `root` print the longer help if the command line asks for it.
pub fn for_arguments(root: Command, mut arguments: impl Iterator<Item = OsString>) -> Command {
    let flag = OsString::from(format!("--{HELP_ALL}"));
    if !arguments.any(|argument| argument == flag) {
        return root;
    }
    let mut text = command_list(&root, |_| true);
    let describe = |(name, preferred): &(&str, &str)| format!("{name} (see {preferred})");
    let top_level = ALTERNATIVES.iter().filter(|(name, _)| !name.contains(' '));
    let others: Vec<String> = top_level.map(describe).collect();
    text += &format!("\nAlso: {}.\n", others.join(", "));
    text += &options(&root);
    root.help_template(text + "{after-help}")
}

fn is_expert(name: &str) -> bool {
    EXPERT.split(' ').any(|expert| expert == name)
}

fn command_list(root: &Command, is_shown: fn(&str) -> bool) -> String {
    let style = *root.get_styles().get_header();
    let mut text = "{about}\n\n{usage-heading} {usage}\n".to_owned();
    for (task, names) in GROUPS {
        for (index, name) in names.split(' ').filter(|name| is_shown(name)).enumerate() {
            if index == 0 {
                text += &format!("\n{style}{task}:{style:#}\n");
            }
            let about = root.find_subcommand(name).and_then(Command::get_about);
            text += &entry(name, &about.map(ToString::to_string).unwrap_or_default());
        }
    }
    text
}

pub(crate) fn options(root: &Command) -> String {
    let style = *root.get_styles().get_header();
    format!(
        "Run `clusterctl COMMAND --help` for options and examples.\n\
         \n{style}Global options:{style:#}\n{{options}}"
    )
}

/// Adds the examples, and points from an alternative to the preferred command.
fn finish_subcommand(mut command: Command, parents: &str) -> Command {
    let path = format!("{parents}{} ", command.get_name());
    let mut text = String::new();
    for example in EXAMPLES {
        if example.starts_with(&path) || *example == path.trim_end() {
            text += &format!("  clusterctl {example}\n");
        }
    }
    if !text.is_empty() {
        let style = *command.get_styles().get_header();
        let rest = command.get_after_help().cloned().unwrap_or_default();
        command = command.after_help(format!("{style}Examples:{style:#}\n{text}\n{rest}"));
    }
    if let Some((_, preferred)) = ALTERNATIVES
        .iter()
        .find(|(name, _)| *name == path.trim_end())
    {
        let about = command.get_about().cloned().unwrap_or_default();
        command = command.about(format!("{about} (prefer `clusterctl {preferred}`)"));
    }
    command.mut_subcommands(|command| finish_subcommand(command, &path))
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory as _, Parser as _};
    use cluster_core::features::settings::table::SETTINGS;
    use cluster_core::{Assignment, SettingsChange};

    use super::*;
    use crate::cli::{self, Arguments};
    use crate::features::settings::args::{SettingsCommand, settings_keys};

    fn grouped() -> impl Iterator<Item = &'static str> {
        GROUPS.iter().flat_map(|(_, names)| names.split(' '))
    }

    fn help(path: &str) -> String {
        let line = format!("clusterctl {path} --help");
        Arguments::try_parse_from(line.split_whitespace())
            .unwrap_err()
            .to_string()
    }

    #[test]
    fn every_command_is_in_one_group_or_is_an_alternative() {
        let root = Arguments::command();
        let mut defined: Vec<_> = root.get_subcommands().map(Command::get_name).collect();
        // Only the image runs `container`.
        let mut listed: Vec<_> = grouped().chain(["container"]).collect();
        for (name, preferred) in ALTERNATIVES {
            assert!(grouped().any(|name| name == *preferred), "{preferred}");
            assert!(help(name).contains("(prefer "), "{name}");
            if !name.contains(' ') {
                listed.push(name);
            }
        }
        defined.sort_unstable();
        listed.sort_unstable();
        assert_eq!(defined, listed);
    }

    #[test]
    fn expert_commands_are_only_in_the_longer_help() {
        let line = ["clusterctl", "--help-all"];
        let root = for_arguments(Arguments::command(), line.map(OsString::from).into_iter());
        let long = root.try_get_matches_from(line).unwrap_err().to_string();
        let short = help("");
        for name in grouped().chain(EXPERT.split(' ')) {
            let listed = format!("\n  {name}  ");
            assert!(long.contains(&listed), "{name}: {long}");
            assert_ne!(short.contains(&listed), is_expert(name), "{name}: {short}");
        }
    }

    #[test]
    fn every_grouped_command_shows_an_example_and_separates_the_global_options() {
        for path in grouped().chain(["backup prune", "settings set", "dr drill failover"]) {
            let text = help(path);
            let (own, global) = text.split_once("\nGlobal options:\n").expect(path);
            assert!(!own.contains("--endpoints <"), "{text}");
            assert!(global.contains("--endpoints <"), "{text}");
            assert!(
                global.contains(&format!("Examples:\n  clusterctl {path}")),
                "{text}"
            );
        }
    }

    #[test]
    fn every_example_parses() {
        for example in EXAMPLES {
            let mut words = vec!["clusterctl"];
            for (index, part) in example.split('\'').enumerate() {
                match index % 2 {
                    0 => words.extend(part.split_whitespace()),
                    _ => words.push(part),
                }
            }
            let parsed = Arguments::try_parse_from(words).expect(example);
            if let cli::Command::Settings(SettingsCommand::Set(set)) = parsed.command {
                for text in &set.assignments {
                    let (key, value) = text.split_once('=').expect(example);
                    let (_, problems) = SettingsChange::read(&[Assignment {
                        key: key.to_owned(),
                        value: value.to_owned(),
                        member: set.member.clone(),
                    }]);
                    assert!(problems.is_empty(), "{example}: {problems:?}");
                }
            }
        }
    }

    #[test]
    fn the_help_of_settings_has_every_key_and_is_wrapped() {
        let text = help("settings set");
        for setting in SETTINGS {
            assert!(text.contains(&format!("\n  {}", setting.name)), "{text}");
        }
        assert!(
            settings_keys()
                .lines()
                .all(|line| line.len() <= crate::help_entry::WIDTH)
        );
    }
}
