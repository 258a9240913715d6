//! Cluster settings, which are replicated through Raft and can be changed at run time.

pub mod access;
pub mod lowering;
pub mod parameters;
mod released_input;
pub mod reload;
