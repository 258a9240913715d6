//! The verdict on the cluster's health.

use cluster_proto::v1;
use serde::Serialize;

use super::non_empty;

/// The verdict and the problems behind it.
#[derive(Clone, Debug, Serialize)]
#[allow(missing_docs)] // The fields are documented in the proto file.
pub struct SummaryView {
    pub verdict: String,
    pub headline: String,
    pub problems: Vec<ProblemView>,
    pub warnings: Vec<ProblemView>,
}

impl From<&v1::Summary> for SummaryView {
    fn from(summary: &v1::Summary) -> Self {
        Self {
            verdict: summary.verdict.clone(),
            headline: summary.headline.clone(),
            problems: summary.problems.iter().map(ProblemView::from).collect(),
            warnings: summary.warnings.iter().map(ProblemView::from).collect(),
        }
    }
}

/// One problem or warning.
#[derive(Clone, Debug, Serialize)]
#[allow(missing_docs)] // The fields are documented in the proto file.
pub struct ProblemView {
    pub code: String,
    pub member: Option<String>,
    pub summary: String,
    pub cause: String,
    pub remedy: String,
}

impl From<&v1::Problem> for ProblemView {
    fn from(problem: &v1::Problem) -> Self {
        Self {
            code: problem.code.clone(),
            member: non_empty(&problem.member),
            summary: problem.summary.clone(),
            cause: problem.cause.clone(),
            remedy: problem.remedy.clone(),
        }
    }
}
