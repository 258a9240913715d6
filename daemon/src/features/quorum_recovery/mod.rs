//! Recovery from the permanent loss of the Raft majority.

pub mod grpc;
pub mod ops;
pub mod raft;
pub(crate) mod survey;
pub mod surveyor;
