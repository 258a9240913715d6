//! Deterministic simulation of whole clusters on the core's decision functions: random fault
//! schedules, recorded cases (`cases/`) and an exhaustive search of the lease protocol.
//!
//! `cargo xtask sim` runs any number of schedules, or traces a single one.

#![allow(
    clippy::disallowed_methods,
    reason = "the test drivers read seeds from the environment and measure time; the core does not"
)]

mod actions;
mod campaign;
mod chance;
mod changes;
mod checks;
mod chores;
mod clocks;
mod corruption;
mod coverage;
mod deadlines;
mod faults;
mod kinds;
mod leader;
mod lease_model;
mod lease_search;
mod lease_truth;
mod library;
mod lowering;
mod member;
mod mistakes;
mod mutants;
mod names;
mod network;
mod one_loss;
mod postgres;
mod queue;
mod raft;
mod random;
mod reachable;
mod restores;
mod schedules;
mod shrink;
mod sums;
mod sync;
mod transcripts;
mod words;
mod world;
