//! Why an operator's request failed. Each operation is one function that returns an [`OpError`].

use crate::peer::messages::ProposeError;

/// Why an operation failed.
#[derive(Debug, thiserror::Error)]
pub enum OpError {
    /// The request is malformed; holds every problem found.
    #[error("{}", .0.join("\n"))]
    Invalid(Vec<String>),
    /// The current state of the cluster does not allow the operation.
    #[error("{0}")]
    Refused(String),
    /// The object of the operation does not exist.
    #[error("{0}")]
    NotFound(String),
    /// This member cannot serve the request, but another one may.
    #[error("{0}")]
    Unavailable(String),
    /// The command was rejected, or the proposal did not complete.
    #[error(transparent)]
    Propose(#[from] ProposeError),
}

impl OpError {
    /// Returns [`OpError::Invalid`] with a single problem.
    pub(crate) fn invalid(problem: impl Into<String>) -> OpError {
        OpError::Invalid(vec![problem.into()])
    }
}
