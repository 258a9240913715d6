//! The verdict on the cluster, and the checks and findings behind it.

pub mod diagnostics;
pub mod explanations;
pub mod monitoring;
pub mod page;
pub mod patroni_clients;
pub mod readiness;
