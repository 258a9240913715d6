//! Operators' requests about membership, independent of the transport.

pub mod enrollment;
pub(crate) mod members;
