//! The interface for operations that affect only this member.

use std::time::Duration;

use async_trait::async_trait;

use super::OpError;

/// Operations that affect only the member that receives the request.
#[async_trait]
pub trait LocalControl: Send + Sync {
    /// Switches over if this member is the primary, then stops PostgreSQL. Returns a message for
    /// the operator.
    async fn leave(&self, by: &str, limit: Duration) -> Result<String, OpError>;
    /// Changes the log filter. Fails if the filter is invalid.
    fn set_log_level(&self, level: &str) -> Result<(), OpError>;
    /// Collects diagnostics, adds the files in `extra_files`, and redacts this member's secrets from
    /// all of them.
    async fn collect(&self, extra_files: Vec<(String, String)>) -> Diagnostics;
    /// This member's weak security settings, or `None` if they are not known.
    fn security_advice(&self) -> Option<cluster_proto::v1::SecurityAdvice> {
        None
    }
}

/// Diagnostics collected from one member.
#[derive(Clone, Debug, Default)]
pub struct Diagnostics {
    /// The name and contents of each file.
    pub files: Vec<(String, String)>,
    /// An error message for each item that could not be collected.
    pub problems: Vec<String>,
}
