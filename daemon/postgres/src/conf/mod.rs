//! Generates, validates and reloads PostgreSQL's configuration files.

pub(super) mod access_rules;
pub(super) mod builtin_tls;
pub(super) mod conf_file;
pub(super) mod config_files;
pub(super) mod conninfo;
pub(super) mod hba;
pub(super) mod hba_order;
mod hba_rule;
pub(super) mod import;
pub(super) mod pending_restart;
pub(super) mod recovery_parameters;
pub(super) mod reload;
pub(super) mod start_trials;

#[cfg(test)]
mod fuzz;
