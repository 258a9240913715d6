//! Errors and exit codes. Each kind of failure has its own code, so that scripts can distinguish
//! them.

use std::fmt;
use std::process::ExitCode;

use cluster_core::base::text::shortened;

/// The exit code section of `--help`. A test checks that the documentation has the same text.
pub const EXIT_CODES_HELP: &str = "\
Exit codes:
  0  success
  1  unexpected: an internal or environment error
  2  usage: invalid command line or configuration; no request was sent
  3  refused: the message gives the reason; nothing changed
  4  no member could be reached; nothing changed
  5  timed out: the outcome is unknown
  6  not allowed: the token is missing or wrong; nothing changed
  7  failed after starting: the message describes the current state
  8  doctor, scrub, audit, backup verify: a check did not pass";

/// The kind of failure, which determines the exit code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExitKind {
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
    /// A readiness or integrity check did not pass.
    NotReady,
}

impl ExitKind {
    /// Returns the exit code.
    pub fn code(self) -> u8 {
        match self {
            ExitKind::Unexpected => 1,
            ExitKind::Usage => 2,
            ExitKind::Refused => 3,
            ExitKind::Unreachable => 4,
            ExitKind::TimedOut => 5,
            ExitKind::NotAllowed => 6,
            ExitKind::Failed => 7,
            ExitKind::NotReady => 8,
        }
    }

    /// Returns the prefix of the error message.
    fn as_str(self) -> &'static str {
        match self {
            ExitKind::Unexpected => "unexpected",
            ExitKind::Usage => "usage",
            ExitKind::Refused => "refused",
            ExitKind::Unreachable => "unreachable",
            ExitKind::TimedOut => "timed out",
            ExitKind::NotAllowed => "not allowed",
            ExitKind::Failed => "failed",
            ExitKind::NotReady => "check failed",
        }
    }
}

/// The error that ends a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CliError {
    /// The kind of failure.
    pub kind: ExitKind,
    /// The message for the operator.
    pub message: String,
}

impl CliError {
    /// Creates an error of the given kind.
    pub fn new(kind: ExitKind, text: impl Into<String>) -> Self {
        Self {
            kind,
            message: text.into(),
        }
    }

    /// Creates an error for an internal or environmental failure.
    pub fn unexpected(error: impl fmt::Display) -> Self {
        Self::new(ExitKind::Unexpected, error.to_string())
    }

    /// Combines the failures of all members. One that refused the caller was reached.
    pub fn of_all_members(what: &str, failures: &[CliError]) -> Self {
        let kind = match failures.iter().any(|it| it.kind == ExitKind::NotAllowed) {
            true => ExitKind::NotAllowed,
            false => ExitKind::Unreachable,
        };
        let causes = Vec::from_iter(failures.iter().map(|it| it.message.as_str()));
        Self::new(kind, format!("{what} ({})", causes.join("; ")))
    }

    /// Converts a member's gRPC status.
    pub fn from_status(status: &tonic::Status) -> Self {
        use tonic::Code;
        let kind = match status.code() {
            Code::Unavailable => ExitKind::Unreachable,
            Code::DeadlineExceeded | Code::Cancelled => ExitKind::TimedOut,
            Code::Unauthenticated | Code::PermissionDenied => ExitKind::NotAllowed,
            Code::FailedPrecondition
            | Code::InvalidArgument
            | Code::NotFound
            | Code::AlreadyExists
            | Code::Aborted
            | Code::OutOfRange
            | Code::ResourceExhausted
            | Code::Unimplemented => ExitKind::Refused,
            Code::Ok | Code::Unknown | Code::Internal | Code::DataLoss => ExitKind::Unexpected,
        };
        let text = match status.message() {
            "" => status.code().description().to_owned(),
            message => message.to_owned(),
        };
        Self::new(kind, text)
    }
}

impl fmt::Display for CliError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // A message can quote a line of the input, which may be as long as its file.
        let lines = Vec::from_iter(self.message.split('\n').map(shortened));
        write!(f, "{}: {}", self.kind.as_str(), lines.join("\n"))
    }
}

impl std::error::Error for CliError {}

/// Prints the error on stderr and returns its exit code.
pub fn report(error: &CliError) -> ExitCode {
    eprintln!("clusterctl: {error}");
    ExitCode::from(error.kind.code())
}

/// An error for a command that cannot work in the current state.
pub fn refused(text: impl Into<String>) -> CliError {
    CliError::new(ExitKind::Refused, text)
}

/// An error for an invalid option or configuration.
pub fn usage(text: impl Into<String>) -> CliError {
    CliError::new(ExitKind::Usage, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_quotation_is_shortened_and_keeps_its_cause() {
        let quoted = "[".repeat(800_000);
        let shown = usage(format!("line 1: `{quoted}` is wrong\nline 2: so is this")).to_string();
        assert!(shown.len() < 5000, "{}", shown.len());
        assert!(shown.starts_with("usage: line 1: `["));
        assert!(shown.ends_with("[` is wrong\nline 2: so is this"));
    }

    #[test]
    fn exit_codes_are_unique_and_listed_in_help() {
        let kinds = [
            ExitKind::Unexpected,
            ExitKind::Usage,
            ExitKind::Refused,
            ExitKind::Unreachable,
            ExitKind::TimedOut,
            ExitKind::NotAllowed,
            ExitKind::Failed,
            ExitKind::NotReady,
        ];
        let codes: std::collections::BTreeSet<u8> = kinds.iter().map(|kind| kind.code()).collect();
        assert_eq!(codes.len(), kinds.len());
        for code in codes {
            assert!(EXIT_CODES_HELP.contains(&format!("\n  {code}  ")), "{code}");
        }
    }
}
