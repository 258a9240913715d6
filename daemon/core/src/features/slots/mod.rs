//! Replication slots, and their copies that follow the primary.

pub mod health;
pub mod member;
pub mod state;
pub(crate) mod switchover;
