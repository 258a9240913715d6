//! Asks before a change of the settings gives something up.

use cluster_proto::v1;

use crate::context::Context;
use crate::exit::CliError;
use crate::output::confirm;

/// Names what a previewed change gives up, and returns whether the operator was asked. Without a
/// terminal, a change that `lowers` safety needs `--yes`, and any other proceeds with a warning.
///
/// # Errors
/// The operator declines, or cannot be asked.
pub fn ask(
    context: &Context,
    preview: &v1::ChangeSettingsReply,
    verb: &str,
) -> Result<bool, CliError> {
    let losses = [preview.lowers.as_slice(), preview.weakens.as_slice()].concat();
    if losses.is_empty() || context.global.yes {
        return Ok(false);
    }
    let text = losses.join("\n");
    match confirm::require_terminal(false, &format!("{text}\n{verb} reduces safety and")) {
        Ok(()) => confirm::prompt(&text).map(|()| true),
        Err(error) if !preview.lowers.is_empty() => Err(error),
        Err(_) => {
            for loss in losses {
                eprintln!("clusterctl: warning: {loss}");
            }
            Ok(false)
        }
    }
}
