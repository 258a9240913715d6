//! Drills, and the recovery objectives that they test.

pub(crate) mod copies;
pub(crate) mod grpc;
mod http;
pub(crate) mod metrics;
pub mod objectives;
pub(crate) mod ops;
pub mod wire;
