//! Planned work: switchovers, restarts, reloads, pauses, schedules, maintenance, and stops of the cluster.

pub mod admission;
pub mod apply;
pub mod commands;
pub mod leader;
pub mod member;
pub(crate) mod operations;
mod spare;
pub mod state;
pub mod target;
