//! Standby clusters and paired sites: switchover, promotion and handoff.

pub mod args;
pub mod commands;
pub mod handoff;
pub(crate) mod pair;
pub mod role;
pub mod standby_cluster;
mod status;
