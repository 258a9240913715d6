//! What the member loop tells other tasks about itself.

use cluster_core::base::lease::BootTime;

use crate::peer::messages::VerdictLine;

/// The result of the member loop's latest iteration.
#[derive(Clone, Debug, Default)]
pub struct LoopStatus {
    /// The verdict.
    pub line: Option<VerdictLine>,
    /// When the iteration ran.
    pub ran_at: Option<BootTime>,
    /// When PostgreSQL last answered.
    pub answered_at: Option<BootTime>,
}
