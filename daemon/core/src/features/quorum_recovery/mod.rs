//! Recovery from the permanent loss of the Raft majority.

pub mod apply;
pub(crate) mod leader;
pub mod operations;
pub mod plan;
pub mod queries;
pub mod state;
pub mod survey;
