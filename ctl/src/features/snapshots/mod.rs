//! Cluster snapshots: a base backup and the cluster's metadata in one file.

pub mod args;
pub mod commands;
