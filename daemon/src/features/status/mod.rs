//! The verdict on the cluster, and the checks and findings behind it.

pub mod cluster;
pub mod explain;
pub mod grpc;
pub mod health;
pub mod http;
pub mod job_store;
pub mod jobs;
pub(crate) mod metrics;
pub mod open_part;
pub mod page;
pub mod summary;
pub mod tasks;
pub mod topology;
