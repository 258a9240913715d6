//! Callbacks and webhooks.

pub(crate) mod apply;
pub mod callback;
pub mod commands;
pub mod state;
