//! Planned work: switchovers, restarts, reloads, pauses, schedules and maintenance.

mod maintenance;
mod restart;
mod rolling;
mod schedules;
mod switchover;
