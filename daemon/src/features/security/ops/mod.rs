//! Operators' requests about security, independent of the transport.

pub(crate) mod access;
pub mod advisories;
pub(crate) mod certificates;
pub(crate) mod secrets;
