//! The implementation of clusterctl, as a library so that tests can render fixed data.
//!
//! `cli` defines the arguments, `client` connects to members, `output` formats the results and
//! `commands` implements the commands. Data goes to stdout, messages to stderr.

pub mod cli;
pub mod client;
pub mod commands;
pub mod exit;
pub mod output;
pub mod units;
