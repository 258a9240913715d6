//! Cluster snapshots: a base backup and the cluster's metadata in one file.

pub(crate) mod apply;
pub mod commands;
pub mod leader;
pub mod note;
pub mod operations;
pub mod state;
