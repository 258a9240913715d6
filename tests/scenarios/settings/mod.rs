//! Cluster settings, which are replicated through Raft and can be changed at run time.

mod access;
mod lowering;
mod parameters;
mod released_input;
mod reload;
