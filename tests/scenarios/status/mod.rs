//! The verdict on the cluster, and the checks and findings behind it.

mod explanations;
mod monitoring;
mod page;
mod patroni_clients;
pub mod readiness;
