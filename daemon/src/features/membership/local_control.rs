//! The interface for operations that affect only this member.

use std::time::Duration;

use async_trait::async_trait;
use cluster_core::MemberName;
use cluster_postgres::{BusySessions, LogTail};

use crate::api::error::OpError;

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
    /// Reloads `member` if it is this member and a witness, and returns the message for the operator.
    /// If the daemon re-executes itself, repeating the call with the same `id` returns the result.
    async fn reload_witness(
        &self,
        _member: &MemberName,
        _id: &str,
        _dry_run: bool,
    ) -> Option<Result<String, String>> {
        None
    }
    /// What a change of primary does to unlogged tables, for its plan. `None` if there are none.
    async fn unlogged_note(&self) -> Option<String> {
        Some(UNKNOWN_UNLOGGED.to_owned())
    }
    /// The end of PostgreSQL's log, with this member's secrets redacted.
    async fn server_log(&self) -> Result<LogTail, OpError> {
        Err(no_postgres())
    }
    /// At most `limit` of PostgreSQL's busy sessions, with this member's secrets redacted from their
    /// statements.
    async fn busy_sessions(&self, _limit: u32) -> Result<BusySessions, OpError> {
        Err(no_postgres())
    }
    /// This member's weak security settings, or `None` if they are not known.
    fn security_advice(&self) -> Option<cluster_proto::v1::SecurityAdvice> {
        None
    }
}

pub(super) fn no_postgres() -> OpError {
    OpError::Refused("this member is a witness and has no PostgreSQL".to_owned())
}

/// The note of a member that cannot list the unlogged tables.
pub const UNKNOWN_UNLOGGED: &str = "unlogged tables, if there are any, are emptied";

/// Diagnostics collected from one member.
#[derive(Clone, Debug, Default)]
pub struct Diagnostics {
    /// The name and contents of each file.
    pub files: Vec<(String, String)>,
    /// An error message for each item that could not be collected.
    pub problems: Vec<String>,
}
