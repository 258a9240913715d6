//! The leader's rules for planned work.

pub mod maintenance;
pub mod requests;
mod restart_result;
pub mod rolling_restart;
pub mod schedules;
