//! What is stored and reported about replication.

pub mod health;
pub mod sync_bypass;
pub mod sync_standbys;
