//! Applies the commands for replication.

pub(crate) mod sync_bypass;
pub(crate) mod sync_quorum;
