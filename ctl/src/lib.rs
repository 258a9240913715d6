//! The implementation of clusterctl, as a library so that tests can render fixed data.
//!
//! Each of the `features` has its arguments, calls and output. `cli` and `dispatch` join them,
//! `client` connects to members and `output` writes the results. Data goes to stdout, messages to
//! stderr.

// These shadow the standard macros, so that no message can control the terminal.
macro_rules! eprint {
    ($($part:tt)*) => { $crate::terminal::write_stderr(::std::format_args!($($part)*), "") };
}
macro_rules! eprintln {
    ($($part:tt)*) => { $crate::terminal::write_stderr(::std::format_args!($($part)*), "\n") };
}

pub mod cli;
pub mod client;
pub mod completions;
pub mod container;
pub mod context;
pub mod demo;
pub mod dispatch;
pub mod exit;
pub mod features;
mod help_entry;
pub mod host;
pub mod installer;
mod local_daemon;
pub mod options;
pub mod output;
pub mod request;
mod terminal;
pub mod units;
