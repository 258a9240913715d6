//! Membership: forming a cluster, and adding, replacing and removing members.

pub(crate) mod absent;
mod actions;
pub(crate) mod grpc;
pub mod local;
pub mod local_control;
pub mod ops;
