//! Replication: synchronous quorums, special kinds of standby, and rejoining by rewind or clone.

pub mod actions;
pub(crate) mod metrics;
pub mod tasks;
