//! Starts, stops, promotes and probes the PostgreSQL server.

pub(crate) mod activity;
pub(crate) mod busy_sessions;
pub(crate) mod checkpoints;
pub(crate) mod database_probe;
pub(crate) mod lifecycle;
pub(crate) mod login_probe;
pub(crate) mod priority;
pub(crate) mod probe;
pub(crate) mod processes;
pub(crate) mod promote;
pub(crate) mod reachability;
pub(crate) mod start;
mod start_repairs;
