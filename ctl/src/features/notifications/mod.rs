//! Callbacks and webhooks.

pub mod args;
pub(crate) mod webhook;
