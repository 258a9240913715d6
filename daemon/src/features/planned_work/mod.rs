//! Planned work: switchovers, restarts, reloads, pauses, schedules and maintenance.

pub mod actions;
pub mod grpc;
pub mod http;
pub(crate) mod metrics;
pub mod ops;
