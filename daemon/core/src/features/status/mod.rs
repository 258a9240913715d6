//! The verdict on the cluster, and the checks and findings behind it.

pub mod checks;
pub mod evidence;
pub mod findings;
pub(crate) mod health;
pub mod host;
pub mod job_findings;
pub mod jobs;
mod member_findings;
pub mod reads;
pub mod report;
pub mod server_state;
pub mod summary;
