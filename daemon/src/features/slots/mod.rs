//! Replication slots, and their copies that follow the primary.

mod actions;
pub mod primary_slots;
mod records;
mod source;
mod tasks;
