//! The leader's rules for replication.

pub mod bypass;
pub(crate) mod facts;
pub mod quorum_change;
pub mod selection;
