//! The simulation of whole clusters on the core's own functions: random schedules with faults
//! (properties in `checks/`), named situations (`cases/`), and the lease searched exhaustively.
//!
//! `cargo xtask sim` runs as many schedules as one wants, or one and tells everything.

#![allow(
    clippy::disallowed_methods,
    reason = "the drivers read seeds from the environment and time themselves; the core does not"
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
