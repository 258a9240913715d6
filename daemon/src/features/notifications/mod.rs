//! Callbacks and webhooks.

pub mod callbacks;
pub(crate) mod metrics;
pub mod problems;
pub mod webhooks;
