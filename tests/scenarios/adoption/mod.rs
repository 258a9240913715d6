//! Adoption of a PostgreSQL server that is already running.

mod patroni;
pub mod takeover;
mod takeover_standbys;
