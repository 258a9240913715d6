//! Drills, and the report on recovery objectives.

mod copies;
pub mod failover;
pub mod report;
