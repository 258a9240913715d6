//! The `clusterd-guard` binary.
//!
//! Exit codes: 0 after SIGTERM with no child left, 1 if startup failed, 2 for invalid arguments.

use std::error::Error as _;
use std::process::ExitCode;

use clusterd_guard::{arguments, journal, log_line, startup, sys};

fn main() -> ExitCode {
    if std::env::args().nth(1).as_deref() == Some(startup::WAIT_TO_BE_KILLED) {
        loop {
            std::thread::park();
        }
    }
    if let Err(error) = sys::close_inherited() {
        log_line!(Warning, "could not close inherited descriptors: {error}");
    }
    let arguments = match arguments::read() {
        Ok(arguments) => arguments,
        Err(problems) => {
            for problem in problems {
                let line = format!("clusterd-guard: {problem}\n");
                let _ = journal::write(journal::Priority::Error, line.as_bytes());
            }
            return ExitCode::from(2);
        }
    };
    let (mut guard, server) = match startup::start(arguments) {
        Ok(parts) => parts,
        Err(error) => {
            let cause = error
                .source()
                .map(|source| format!(": {source}"))
                .unwrap_or_default();
            log_line!(Error, "could not start the guard: {error}{cause}");
            return ExitCode::FAILURE;
        }
    };
    startup::notify_ready();
    log_line!("the guard is ready to accept connections");
    guard.run(server);
    guard.close();
    ExitCode::SUCCESS
}
