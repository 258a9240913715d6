//! The history of events, and the changes of primary in it.

pub(crate) mod apply;
pub mod commands;
pub mod detail;
pub mod display;
pub mod entry;
pub mod leader;
pub mod primary_change;
pub mod reader;
pub mod state;
