//! The implementation of clusterctl, as a library so that tests can render fixed data.
//!
//! `cli` defines the arguments, `client` connects to members, `output` formats the results and
//! `commands` implements the commands. Data goes to stdout, messages to stderr.

// These shadow the standard macros, so that no message can control the terminal.
macro_rules! eprint {
    ($($part:tt)*) => { $crate::terminal::write_stderr(::std::format_args!($($part)*), "") };
}
macro_rules! eprintln {
    ($($part:tt)*) => { $crate::terminal::write_stderr(::std::format_args!($($part)*), "\n") };
}

pub mod cli;
pub mod client;
pub mod commands;
pub mod exit;
pub mod output;
mod terminal;
pub mod units;
