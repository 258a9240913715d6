//! The commands in the manual and in messages can be pasted on a Debian host.

use clap::{Command, CommandFactory as _};
use clusterctl::cli::Arguments;

use crate::sources::{is_product, lines_outside_tests};
use crate::{files, read};

/// The programs that Debian installs only in PostgreSQL's own directory.
const NOT_ON_PATH: &str = "initdb pg_amcheck pg_checksums pg_combinebackup pg_controldata pg_ctl \
                           pg_resetwal pg_rewind pg_upgrade pg_verifybackup pg_waldump";

/// The lines of the manual, the samples and the product's code, each with its file.
fn lines() -> Vec<(String, String)> {
    let mut found = Vec::new();
    for file in files() {
        let name = file.display().to_string();
        let is_manual = ["docs/", "config/", "README.md"]
            .iter()
            .any(|start| name.starts_with(start))
            && !name.starts_with("docs/internals");
        if is_manual || (name.ends_with(".rs") && is_product(&file)) {
            let text = read(&file).replace("\\\n", "");
            let lines = text.lines().take(lines_outside_tests(&text));
            let lines = lines.filter(|line| !line.trim_start().starts_with("//"));
            found.extend(lines.map(|line| (name.clone(), line.to_owned())));
        }
    }
    found
}

/// The first subcommand or long option in `arguments` that does not exist.
fn unknown_word<'a>(mut command: &Command, arguments: &'a str) -> Option<&'a str> {
    let is_name = |word: &str| word.chars().all(|c| c.is_ascii_lowercase() || c == '-');
    let words = arguments.split_whitespace();
    let mut words = words.take_while(|word| !["#", "|", "&&", "--"].contains(word));
    while let Some(word) = words.next() {
        if let Some(long) = word.strip_prefix("--").filter(|long| is_name(long)) {
            let option = command.get_arguments().find(|it| {
                it.get_long() == Some(long)
                    || it.get_all_aliases().unwrap_or_default().contains(&long)
            });
            match option {
                None => return Some(word),
                Some(option) if option.is_global_set() && option.get_action().takes_values() => {
                    words.next();
                }
                Some(_) => {}
            }
        } else if let Some(subcommand) = command.find_subcommand(word) {
            command = subcommand;
        } else if command.is_subcommand_required_set() {
            // After a placeholder, the command is not known.
            return (is_name(word) && !word.starts_with('-')).then_some(word);
        }
    }
    None
}

#[test]
fn quoted_clusterctl_commands_exist() {
    let mut root = Arguments::command();
    root.build();
    assert_eq!(unknown_word(&root, "tls renew"), Some("renew"));
    assert_eq!(unknown_word(&root, "reload --yes --hard"), Some("--hard"));
    let mut wrong = Vec::new();
    for (file, line) in lines() {
        let block = (file.ends_with(".md") && line.starts_with("    ")).then(|| line.trim());
        for text in line.split('`').skip(1).chain(block) {
            let arguments = text.strip_prefix("clusterctl ");
            if let Some(word) = arguments.and_then(|it| unknown_word(&root, it)) {
                wrong.push(format!("{file}: {word} in `{text}`"));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn server_programs_are_run_by_their_path() {
    let mut wrong = Vec::new();
    for (file, line) in lines() {
        for program in NOT_ON_PATH.split_whitespace() {
            let starts = ["  ", "-- ", "run ", "run `", "Run `"];
            let is_run = |start: &&str| {
                line.split_once(&format!("{start}{program} "))
                    .is_some_and(|(_, rest)| rest.starts_with('-') || rest.contains(" -D "))
            };
            if line.contains(program) && starts.iter().any(is_run) {
                wrong.push(format!("{file}: {line}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}
