//! The arguments of the commands for security.

pub mod access;
pub mod audit;
pub mod secrets;
pub mod tls;
