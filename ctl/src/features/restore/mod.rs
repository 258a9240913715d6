//! Point-in-time recovery, of the whole cluster or beside it.

pub(crate) mod args;
pub mod commands;
mod sandbox;
mod tables;
