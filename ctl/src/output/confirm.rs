//! Confirmation prompts for dangerous commands.

use std::io::{self, BufRead as _, IsTerminal as _, Write as _};

use crate::exit::{CliError, ExitKind};

/// Checks that a prompt is either possible or unnecessary. Call this before sending anything, so
/// that a script without `--yes` fails the same way whatever the state of the cluster.
///
/// # Errors
/// There is no terminal and `--yes` was not given.
pub fn require_terminal(yes: bool, command: &str) -> Result<(), CliError> {
    if yes || (io::stdin().is_terminal() && io::stderr().is_terminal()) {
        return Ok(());
    }
    Err(CliError::new(
        ExitKind::Usage,
        format!(
            "{command} requires confirmation, but there is no terminal; repeat the command with --yes"
        ),
    ))
}

/// Asks whether to continue despite any warnings, unless `--yes` was given.
///
/// # Errors
/// There is no terminal, or the answer is not yes.
pub fn warnings(yes: bool, warnings: &[String]) -> Result<(), CliError> {
    if warnings.is_empty() || yes {
        return Ok(());
    }
    let text = warnings.join("\n");
    require_terminal(false, &format!("{text}\nThis"))?;
    prompt(&text)
}

/// Prompts on stderr.
///
/// # Errors
/// The answer is not yes.
pub fn prompt(question: &str) -> Result<(), CliError> {
    eprint!("{question}\nContinue? [y/N] ");
    io::stderr().flush().map_err(CliError::unexpected)?;
    let mut answer = String::new();
    io::stdin()
        .lock()
        .read_line(&mut answer)
        .map_err(CliError::unexpected)?;
    match answer.trim().to_ascii_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(CliError::new(
            ExitKind::Usage,
            "not confirmed; nothing was changed",
        )),
    }
}
