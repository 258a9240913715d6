//! Deterministic simulation of whole clusters on the core's decision functions: random fault
//! schedules, recorded cases (`cases/`), an exhaustive search of the lease protocol, and site changes
//! and quorum recoveries (`sites/`).
//!
//! `cargo xtask sim` runs any number of schedules, or traces a single one.

#![allow(
    clippy::disallowed_methods,
    reason = "the test drivers read seeds from the environment and measure time; the core does not"
)]

mod checks;
mod durability;
mod faults;
mod lease_model;
mod mutants;
mod real_raft;
mod runner;
mod sites;
mod world;
