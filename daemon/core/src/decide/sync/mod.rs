//! Synchronous replication: selecting the synchronous standbys and changing the sync quorum safely.

pub mod bypass;
pub(crate) mod facts;
pub mod quorum_change;
pub mod selection;
pub mod standby_names;
pub mod standby_watch;
