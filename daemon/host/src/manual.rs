//! Generates man pages and shell completions from clap definitions.

use std::fs;
use std::io;
use std::path::Path;
use std::process::ExitCode;

use clap::Command;
use clap_complete::{Generator as _, Shell};

/// Handles `BINARY --write-manual DIR`, with which `cargo xtask dist` fills `DIR/man` and
/// `DIR/completions`. Returns `None` for any other command line.
pub fn write_if_requested(commands: impl FnOnce() -> Vec<Command>) -> Option<ExitCode> {
    let arguments: Vec<_> = std::env::args_os().skip(1).collect();
    let directory = match arguments.as_slice() {
        [flag, directory] if flag == "--write-manual" => Path::new(directory),
        _ => return None,
    };
    for command in commands() {
        if let Err(error) = write(command, directory) {
            eprintln!("could not write to {}: {error}", directory.display());
            return Some(ExitCode::FAILURE);
        }
    }
    Some(ExitCode::SUCCESS)
}

/// Writes a page for the command and for each subcommand, and the completions.
fn write(command: Command, directory: &Path) -> io::Result<()> {
    let (pages, completions) = (directory.join("man"), directory.join("completions"));
    fs::create_dir_all(&pages)?;
    fs::create_dir_all(&completions)?;
    for shell in [Shell::Bash, Shell::Fish, Shell::Zsh] {
        let file = completions.join(shell.file_name(command.get_name()));
        fs::write(file, completion_script(command.clone(), shell))?;
    }
    clap_mangen::generate_to(command, pages)
}

/// Returns the script that completes `command` in `shell`.
pub fn completion_script(mut command: Command, shell: Shell) -> String {
    let name = command.get_name().to_owned();
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut command, name.clone(), &mut script);
    let script = String::from_utf8_lossy(&script);
    // For bash, clap_complete 4.6 encodes a hyphen in the binary's name in two ways, so that no
    // subcommand's options would be found.
    script.replace(&name.replace('-', "__subcmd__"), &name.replace('-', "__"))
}
