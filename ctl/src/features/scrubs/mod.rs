//! Scrubs, which find and repair corrupt data.

pub mod args;
pub(crate) mod commands;
