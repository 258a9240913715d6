//! Something that is wrong or unknown, in the one form from which every report is derived.

mod code;

pub use code::{Code, Property};

use super::check::Problem;
use super::delivery::OpenProblem;
use super::text::shortened;

/// What a finding means for the verdict.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Severity {
    /// A passing effect of routine work, which does not reduce protection.
    Expected,
    /// A limit that follows from the configuration or from an operator's action.
    Warning,
    /// A fault or an unknown state, which rules out HEALTHY.
    Problem,
}

/// One finding about the cluster or a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// Its declaration.
    pub code: Code,
    /// The name of the code, which is kept if it comes from another version.
    pub name: String,
    /// The member, or empty for the whole cluster.
    pub member: String,
    /// Its effect on the verdict.
    pub severity: Severity,
    /// Whether evidence is missing, as opposed to showing a fault.
    pub is_unknown: bool,
    /// What is wrong. It quotes no path and no server error.
    pub summary: String,
    /// The cause, with the remedy that belongs to it.
    pub cause: Problem,
}

impl Finding {
    /// A finding with the declared title and severity. `member` is empty for the whole cluster.
    pub fn new(
        code: Code,
        member: &str,
        cause: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Finding {
        let severity = match code {
            Code::Rechecks => Severity::Expected,
            _ if code.has(Property::Advisory) => Severity::Warning,
            _ => Severity::Problem,
        };
        Finding {
            code,
            name: code.name().to_owned(),
            member: member.to_owned(),
            severity,
            is_unknown: false,
            summary: code.title().replace(
                "{}",
                if member.is_empty() {
                    "the cluster"
                } else {
                    member
                },
            ),
            cause: Problem {
                message: cause.into(),
                remedy: remedy.into(),
            },
        }
    }

    /// A finding with a code that a member has reported, which this version may not know.
    pub fn reported(name: &str, member: &str, cause: &str, remedy: &str) -> Finding {
        let mut found = Finding::new(Code::of(name), member, cause, remedy);
        if found.code == Code::Other {
            name.clone_into(&mut found.name);
            found.summary += &format!(": {name}");
        }
        found
    }

    /// Replaces the declared title with a more precise one.
    pub fn titled(self, summary: impl Into<String>) -> Finding {
        Finding {
            summary: summary.into(),
            ..self
        }
    }

    /// Makes it a warning if the condition holds.
    pub fn warning_if(mut self, condition: bool) -> Finding {
        if condition {
            self.severity = Severity::Warning;
        }
        self
    }

    /// Whether it rules out HEALTHY.
    pub fn is_problem(&self) -> bool {
        self.severity == Severity::Problem
    }
}

impl OpenProblem {
    /// Whether the finding is this problem.
    pub fn is(&self, found: &Finding) -> bool {
        self.code == found.name && self.member == found.member
    }
}

impl From<&Finding> for OpenProblem {
    fn from(found: &Finding) -> OpenProblem {
        OpenProblem {
            code: found.name.clone(),
            member: found.member.clone(),
            summary: shortened(&found.summary),
            cause: found
                .code
                .has(Property::Public)
                .then(|| shortened(&found.cause.message)),
        }
    }
}
