//! What the primary has found about commits that bypass synchronous replication.

/// Commits that bypass synchronous replication.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CommitFindings {
    /// Whether the check has run, which it does only on a primary.
    pub is_known: bool,
    /// One entry per override, such as `role app in shop: synchronous_commit=off`.
    pub overrides: Vec<String>,
    /// Cancelled waits since this daemon started.
    pub cancelled: u64,
    /// The log does not show every cancelled wait, so `cancelled` is only a lower bound.
    pub is_count_unknown: bool,
}
