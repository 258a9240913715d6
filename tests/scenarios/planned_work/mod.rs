//! Planned work: switchovers, restarts, reloads, pauses, schedules and maintenance.

mod member_down;
mod operations;
mod planned;
mod requests;
mod unlogged;
