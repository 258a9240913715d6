//! The addresses and poolers through which applications connect.

pub mod dsn;
pub mod grpc;
pub(crate) mod metrics;
pub mod pgbouncer;
pub mod status;
pub mod tasks;
pub(crate) mod validation;
