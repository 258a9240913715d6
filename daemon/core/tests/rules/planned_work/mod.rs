//! Planned work: switchovers, restarts, reloads, pauses, schedules and maintenance.

mod broken_database;
mod maintenance;
mod restart;
mod rolling;
mod schedules;
mod shutdown;
mod switchover;
