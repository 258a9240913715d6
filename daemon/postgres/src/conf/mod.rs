//! Generates, validates and reloads PostgreSQL's configuration files.

pub(crate) mod access_rules;
pub(crate) mod builtin_tls;
pub(crate) mod conf_file;
pub(crate) mod config_files;
pub(crate) mod conninfo;
pub(crate) mod hba;
pub(crate) mod hba_order;
mod hba_rule;
pub(crate) mod import;
pub(crate) mod pending_restart;
pub(crate) mod recovery_parameters;
pub(crate) mod reload;
pub(crate) mod start_trials;

#[cfg(test)]
mod fuzz;
