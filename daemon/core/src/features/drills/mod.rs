//! Drills, and the recovery objectives that they test.

pub(crate) mod apply;
pub mod commands;
pub(crate) mod findings;
pub mod leader;
pub mod objectives;
pub mod operations;
pub mod state;
