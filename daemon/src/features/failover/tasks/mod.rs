//! Background tasks for failovers.

mod analyze;
mod checkpoints;
mod collations;
mod dependencies;
mod prewarm;
mod priority;
mod reachability;
mod recovery;
