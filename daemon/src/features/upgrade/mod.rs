//! In-place upgrades to a new major version of PostgreSQL.

mod actions;
pub mod grpc;
pub(crate) mod ops;
mod package;
