//! Operators' requests about planned work, independent of the transport.

pub(crate) mod maintenance;
pub(crate) mod requests;
pub mod schedule;
pub(crate) mod shutdown;
