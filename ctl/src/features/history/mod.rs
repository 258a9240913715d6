//! The history of events, and the changes of primary in it.

pub mod args;
pub mod events;
pub mod list;
pub(crate) mod story;
