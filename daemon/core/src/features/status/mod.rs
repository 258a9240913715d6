//! The verdict on the cluster, and the checks and findings behind it.

pub mod checks;
pub mod findings;
pub(crate) mod health;
pub mod host;
pub mod jobs;
pub mod report;
