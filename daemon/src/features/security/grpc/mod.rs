//! The gRPC services for security.

pub(crate) mod access;
pub(crate) mod audit;
pub(crate) mod certificates;
mod secrets;
