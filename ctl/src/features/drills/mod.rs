//! Drills, and the recovery objectives that they test.

pub mod args;
pub mod commands;
mod records;
pub mod report;
pub mod status;
