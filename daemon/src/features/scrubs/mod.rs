//! Scrubs, which find and repair corrupt data.

pub(crate) mod grpc;
mod ops;
pub mod tasks;
