//! Which members can become the primary, and in which order.

pub mod candidate;
pub(crate) mod continuation;
pub(crate) mod lag;
pub(crate) mod rollback;
