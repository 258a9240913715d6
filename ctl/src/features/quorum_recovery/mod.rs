//! Recovery from the permanent loss of the Raft majority.

pub mod args;
pub mod commands;
