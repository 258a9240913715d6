//! Starts, stops, promotes and probes the PostgreSQL server, and runs its tools.

pub(super) mod guard;
pub(super) mod lifecycle;
pub(super) mod priority;
pub(super) mod probe;
pub(super) mod processes;
pub(super) mod promote;
mod reachability;
pub(super) mod start_repairs;
pub(super) mod tool;
