//! A member's decisions about replication.

pub mod archive_only;
pub mod cascade;
pub mod dead_ends;
mod moved;
pub mod rejoin;
