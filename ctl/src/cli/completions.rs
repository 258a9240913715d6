//! Arguments of `completions`.

use clap::Args;
use clap_complete::Shell;

/// Arguments of `completions`.
#[derive(Clone, Copy, Debug, Args)]
pub struct Completions {
    /// Print the script for this shell
    #[arg(value_enum, value_name = "SHELL")]
    pub shell: Shell,
}
