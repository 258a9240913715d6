//! Membership: forming a cluster, and adding, replacing and removing members.

pub mod absent;
pub mod apply;
pub mod health;
pub mod leader;
pub mod operations;
pub mod own_address;
pub mod reachability;
