//! Planned work: switchovers, restarts, reloads, pauses, schedules and maintenance.

pub mod args;
pub(crate) mod cancel;
pub mod maintenance;
pub mod operations;
pub mod schedule;
pub mod shutdown;
