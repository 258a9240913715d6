//! The history of events, and the changes of primary in it.

pub mod events;
pub mod grpc;
pub(crate) mod http;
