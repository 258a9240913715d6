//! Checks the formats and the public interface against fixtures written by each release.
//!
//! Nothing here needs PostgreSQL; the checks on running clusters are in `tests/upgrade`.

mod commands;
mod fixtures;
mod formats;
mod interface;
mod raft_store;
mod samples;
