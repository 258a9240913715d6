//! Cluster settings, which are replicated through Raft and can be changed at run time.

mod document;
pub(crate) mod http;
pub mod ops;
pub mod revisions;
pub mod tasks;
mod validation;
