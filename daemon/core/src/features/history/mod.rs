//! The history of events, and the changes of primary in it.

pub mod detail;
pub mod display;
pub mod entry;
pub mod primary_change;
pub mod reader;
