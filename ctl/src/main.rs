//! The `clusterctl` binary.

use std::process::ExitCode;

use clap::{CommandFactory as _, FromArgMatches as _};
use cluster_host::manual;
use clusterctl::cli::{Arguments, help};
use clusterctl::{dispatch, exit};

fn main() -> ExitCode {
    // The guard does not link the generators, so its pages are written here.
    let documented = || vec![Arguments::command(), clusterd_guard::arguments::command()];
    if let Some(code) = manual::write_if_requested(documented) {
        return code;
    }
    let matches = help::for_arguments(Arguments::command(), std::env::args_os()).get_matches();
    let arguments = Arguments::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    let runtime = match tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
    {
        Ok(runtime) => runtime,
        Err(error) => return exit::report(&exit::CliError::unexpected(error)),
    };
    match runtime.block_on(dispatch::run(arguments)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(stop) => exit::report(&stop),
    }
}
