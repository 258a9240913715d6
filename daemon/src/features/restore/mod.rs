//! Point-in-time recovery, of the whole cluster or beside it.

pub(crate) mod actions;
pub mod grpc;
pub(crate) mod ops;
pub(crate) mod runner;
pub mod sandboxes;
mod worker;
