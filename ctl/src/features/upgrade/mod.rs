//! In-place upgrades to a new major version of PostgreSQL.

pub mod args;
pub(crate) mod commands;
