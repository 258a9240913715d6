//! Drills, and the report on recovery objectives.

mod copies;
mod failover;
mod report;
