//! `completions`: prints a shell's completion script.

use clap::CommandFactory as _;
use cluster_host::manual::completion_script;

use crate::cli::Arguments;
use crate::cli::completions::Completions;
use crate::exit::CliError;
use crate::output::write_chunk;

/// Prints the script, whatever the output format.
///
/// # Errors
/// Stdout cannot be written.
pub fn run(args: &Completions) -> Result<(), CliError> {
    write_chunk(&completion_script(Arguments::command(), args.shell)).map(drop)
}

#[cfg(test)]
mod tests {
    use clap::{Arg, Command, ValueEnum as _};
    use clap_complete::Shell;

    use super::*;

    #[test]
    fn every_shell_completes_subcommands_and_their_options() {
        for shell in Shell::value_variants() {
            let script = completion_script(Arguments::command(), *shell);
            assert!(script.contains("switchover"), "{shell}");
            assert!(script.contains("dry-run"), "{shell}");
        }
    }

    #[test]
    fn bash_completes_a_subcommand_of_a_binary_with_a_hyphen() {
        let list = Command::new("list").arg(Arg::new("json").long("json"));
        let script = completion_script(Command::new("a-b").subcommand(list), Shell::Bash);
        let complete = "COMP_WORDS=(a-b list --j); COMP_CWORD=2; _a__b a-b --j list";
        let output = std::process::Command::new("bash")
            .arg("-c")
            .arg(format!("{script}\n{complete}; echo $COMPREPLY"))
            .output()
            .unwrap();
        assert_eq!(String::from_utf8_lossy(&output.stdout), "--json\n");
    }
}
