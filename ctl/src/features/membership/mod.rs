//! Membership: forming a cluster, and adding, replacing and removing members.

pub mod args;
pub mod local;
pub mod members;
