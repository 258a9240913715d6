//! Callbacks and webhooks.

pub mod alerts;
mod hooks;
