//! Access control, TLS, credentials and the audit log.

pub(crate) mod apply;
pub mod commands;
pub mod operations;
pub mod state;
