//! Replication: synchronous quorums, special kinds of standby, and rejoining by rewind or clone.

pub mod actions;
pub mod commit_findings;
pub(crate) mod metrics;
pub mod tasks;
