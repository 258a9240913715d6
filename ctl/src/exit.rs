//! Errors and exit codes. Each kind of failure has its own code, so that scripts can distinguish
//! them.

use std::fmt;
use std::process::ExitCode;

/// The exit code section of `--help`. A test checks that the documentation has the same text.
pub const CODES: &str = "\
Exit codes:
  0  success
  1  unexpected: an internal or environment error
  2  usage: invalid command line or configuration; no request was sent
  3  refused: the message gives the reason; nothing changed
  4  no member could be reached; nothing changed
  5  timed out: the outcome is unknown
  6  not allowed: the token is missing or wrong; nothing changed
  7  failed after starting: the message describes the current state
  8  doctor, scrub: a check did not pass";

/// The kind of failure, which determines the exit code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// An internal error, or an error in the environment.
    Unexpected,
    /// The command line or configuration is invalid.
    Usage,
    /// The cluster refused the request.
    Refused,
    /// No member could be reached.
    Unreachable,
    /// The request timed out and its outcome is unknown.
    TimedOut,
    /// The admin token is missing or wrong.
    NotAllowed,
    /// The operation started but failed.
    Failed,
    /// A readiness check did not pass.
    NotReady,
}

impl Kind {
    /// Returns the exit code.
    pub fn code(self) -> u8 {
        match self {
            Kind::Unexpected => 1,
            Kind::Usage => 2,
            Kind::Refused => 3,
            Kind::Unreachable => 4,
            Kind::TimedOut => 5,
            Kind::NotAllowed => 6,
            Kind::Failed => 7,
            Kind::NotReady => 8,
        }
    }

    /// Returns the prefix of the error message.
    fn word(self) -> &'static str {
        match self {
            Kind::Unexpected => "unexpected",
            Kind::Usage => "usage",
            Kind::Refused => "refused",
            Kind::Unreachable => "unreachable",
            Kind::TimedOut => "timed out",
            Kind::NotAllowed => "not allowed",
            Kind::Failed => "failed",
            Kind::NotReady => "not ready",
        }
    }
}

/// The error that ends a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stop {
    /// The kind of failure.
    pub kind: Kind,
    /// The message for the operator.
    pub text: String,
}

impl Stop {
    /// Creates an error of the given kind.
    pub fn new(kind: Kind, text: impl Into<String>) -> Self {
        Self {
            kind,
            text: text.into(),
        }
    }

    /// Creates an error for an internal or environmental failure.
    pub fn unexpected(error: impl fmt::Display) -> Self {
        Self::new(Kind::Unexpected, error.to_string())
    }

    /// Converts a member's gRPC status.
    pub fn from_status(status: &tonic::Status) -> Self {
        use tonic::Code;
        let kind = match status.code() {
            Code::Unavailable => Kind::Unreachable,
            Code::DeadlineExceeded | Code::Cancelled => Kind::TimedOut,
            Code::Unauthenticated | Code::PermissionDenied => Kind::NotAllowed,
            Code::FailedPrecondition
            | Code::InvalidArgument
            | Code::NotFound
            | Code::AlreadyExists
            | Code::Aborted
            | Code::OutOfRange
            | Code::ResourceExhausted
            | Code::Unimplemented => Kind::Refused,
            Code::Ok | Code::Unknown | Code::Internal | Code::DataLoss => Kind::Unexpected,
        };
        let text = match status.message() {
            "" => status.code().description().to_owned(),
            message => message.to_owned(),
        };
        Self::new(kind, text)
    }
}

impl fmt::Display for Stop {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.kind.word(), self.text)
    }
}

impl std::error::Error for Stop {}

/// Prints the error on stderr and returns its exit code.
pub fn report(error: &Stop) -> ExitCode {
    eprintln!("clusterctl: {error}");
    ExitCode::from(error.kind.code())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_has_a_code_of_its_own_that_the_help_names() {
        let kinds = [
            Kind::Unexpected,
            Kind::Usage,
            Kind::Refused,
            Kind::Unreachable,
            Kind::TimedOut,
            Kind::NotAllowed,
            Kind::Failed,
            Kind::NotReady,
        ];
        let codes: std::collections::BTreeSet<u8> = kinds.iter().map(|kind| kind.code()).collect();
        assert_eq!(codes.len(), kinds.len());
        for code in codes {
            assert!(CODES.contains(&format!("\n  {code}  ")), "{code}");
        }
    }
}
