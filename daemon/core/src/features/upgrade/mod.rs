//! In-place upgrades to a new major version of PostgreSQL.

pub(crate) mod apply;
pub mod commands;
pub mod leader;
pub(crate) mod member;
mod operations;
pub mod queries;
pub mod state;
pub mod succession;
