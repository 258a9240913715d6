//! Access control, TLS, credentials and the audit log.

pub mod access;
pub mod args;
pub mod audit;
pub(crate) mod rotate;
pub(crate) mod secrets;
pub mod tls;
