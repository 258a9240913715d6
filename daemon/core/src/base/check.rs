//! Results of the health and failover readiness checks that each member runs on itself.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::lease::Preset;

/// Longest message in a report, in bytes. Reports are sent several times a second.
const MAX_MESSAGE_BYTES: usize = 600;

/// The latest result of one check. A check that has not run has no result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum CheckResult {
    /// The check ran and found no problem.
    Passed,
    /// The check found a problem.
    Failed(Problem),
}

/// A problem as shown to the operator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    /// What is wrong, including PostgreSQL's own error line if there is one.
    pub message: String,
    /// What happens next, or what the operator should do.
    pub remedy: String,
}

impl CheckResult {
    /// A failure. The message is reduced to one line of bounded length.
    pub fn failed(message: impl AsRef<str>, remedy: impl Into<String>) -> CheckResult {
        let words = message
            .as_ref()
            .split(|c: char| c.is_whitespace() || c.is_control())
            .filter(|word| !word.is_empty());
        let mut message = words.collect::<Vec<_>>().join(" ");
        if message.len() > MAX_MESSAGE_BYTES {
            // An error chain starts with the operation and ends with the cause: keep both.
            let head = message.floor_char_boundary(MAX_MESSAGE_BYTES / 3);
            let tail = message.ceil_char_boundary(message.len() - MAX_MESSAGE_BYTES * 2 / 3);
            message.replace_range(head..tail, " … ");
        }
        CheckResult::Failed(Problem {
            message,
            remedy: remedy.into(),
        })
    }

    /// A failure that lists the problems, or a pass if there are none.
    pub fn of(problems: &[String], remedy: &str) -> CheckResult {
        if problems.is_empty() {
            CheckResult::Passed
        } else {
            CheckResult::failed(problems.join("; "), remedy)
        }
    }

    /// The problem, if the check failed.
    pub fn problem(&self) -> Option<&Problem> {
        match self {
            CheckResult::Passed => None,
            CheckResult::Failed(problem) => Some(problem),
        }
    }
}

/// Whether a primary keeps the lease of `preset` through a change of Raft leader, if an election
/// takes up to `election`: `D − K_soft ≥ 2·E + 3·R`.
pub fn lease_survives(preset: Preset, election: Duration) -> bool {
    let times = preset.times();
    times.lease.saturating_sub(times.stop_soft) >= election * 2 + times.renew * 3
}
