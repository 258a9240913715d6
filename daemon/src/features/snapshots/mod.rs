//! Cluster snapshots: a base backup and the cluster's metadata in one file.

pub mod grpc;
pub mod http;
pub mod ops;
pub mod tasks;
