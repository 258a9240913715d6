//! Planned work: switchovers, restarts, reloads, pauses, schedules and maintenance.

mod member_down;
pub mod operations;
pub mod planned;
pub mod requests;
mod shutdown;
mod shutdown_replaced;
pub mod unlogged;
