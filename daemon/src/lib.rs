//! The `clusterd` daemon as a library. [`runtime`] builds the components and starts them.

pub mod api;
pub mod config;
pub mod features;
pub mod fencing;
pub mod peer;
pub mod raft;
pub mod reconcile;
pub mod runtime;
pub mod sys;

#[cfg(test)]
#[path = "../../tests/fuzz/mutation.rs"]
mod mutation;
