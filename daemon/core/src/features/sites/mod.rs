//! Standby clusters and paired sites: switchover, promotion and handoff.

pub(crate) mod apply;
pub mod commands;
pub mod diverged;
pub mod drift;
pub(crate) mod findings;
pub mod leader;
pub(crate) mod member;
pub(crate) mod operations;
pub mod origin;
mod pair_findings;
pub mod queries;
pub mod role_change;
pub mod settings;
pub(crate) mod standby_cluster;
pub mod standby_leader;
pub mod state;
pub mod status;
