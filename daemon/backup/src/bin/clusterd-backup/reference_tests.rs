//! Generates `docs/reference/clusterd-backup.md`. The other pages' tests cannot import a binary, so this one borrows their code.

#[path = "../../../../../tests/tidy/reference/flags.rs"]
mod flags;
#[path = "../../../../../tests/tidy/reference/markdown.rs"]
mod markdown;

use clap::{Command, CommandFactory as _};

#[test]
fn clusterd_backup_page_is_current() {
    let root = crate::Flags::command();
    let mut manual = flags::Manual::new(&root, Vec::new());
    let commands = flags::subcommands(&root).map(Command::get_name);
    let blocks = [
        ("common options", manual.common_flags()),
        ("commands", manual.sections(commands)),
    ];
    markdown::assert_generated("clusterd-backup.md", &blocks);
}
