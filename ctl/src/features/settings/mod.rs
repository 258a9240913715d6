//! Cluster settings, which are replicated through Raft and can be changed at run time.

pub mod args;
pub mod commands;
pub mod document;
