//! Failover readiness checks.

use cluster_proto::v1;
use serde::Serialize;

use super::non_empty;

/// One check of the cluster or of a member.
#[derive(Clone, Debug, Serialize)]
#[allow(missing_docs)] // The fields are documented in the proto file.
pub struct CheckView {
    pub name: String,
    pub member: Option<String>,
    pub result: &'static str,
    pub message: Option<String>,
    pub remedy: Option<String>,
}

impl CheckView {
    /// The member's name, or `(cluster)`.
    pub fn subject(&self) -> &str {
        self.member.as_deref().unwrap_or("(cluster)")
    }

    /// The name of the check, followed by its message if there is one.
    pub fn summary(&self) -> String {
        match &self.message {
            Some(message) => format!("{}: {message}", self.name),
            None => self.name.clone(),
        }
    }

    /// Whether it ran and found no problem.
    pub fn has_passed(&self) -> bool {
        self.result == result_name(v1::CheckResult::Passed)
    }

    /// Whether something is broken.
    pub fn has_failed(&self) -> bool {
        self.result == result_name(v1::CheckResult::Failed)
    }
}

fn result_name(result: v1::CheckResult) -> &'static str {
    match result {
        v1::CheckResult::Unknown => "unknown",
        v1::CheckResult::Passed => "passed",
        v1::CheckResult::Warning => "warning",
        v1::CheckResult::Failed => "failed",
    }
}

impl From<&v1::Check> for CheckView {
    fn from(check: &v1::Check) -> Self {
        Self {
            name: check.name.clone(),
            member: non_empty(&check.member),
            result: result_name(check.result()),
            message: non_empty(&check.message),
            remedy: non_empty(&check.remedy),
        }
    }
}
