//! The verdict on the cluster, and the checks and findings behind it.

pub mod args;
pub mod bundle;
pub mod diagnostics;
pub mod doctor;
pub mod explain;
pub mod jobs;
pub mod logs;
pub mod members;
pub mod overview;
pub mod probe;
pub mod report;
pub mod wait;
