//! The leader's rules for planned work.

pub(crate) mod attempts;
pub mod broken_database;
pub mod maintenance;
pub mod requests;
mod restart_result;
pub mod rolling_restart;
pub mod schedules;
pub mod shutdown;
