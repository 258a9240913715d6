//! State transitions: the commands that change the cluster state, and their validation.

pub mod apply;
mod backup;
mod bypass;
mod catalogue;
pub mod command;
pub mod feature;
mod integrity;
pub mod invariants;
mod maintenance;
mod members;
mod missing;
mod restore;
mod rules;
mod schedule;
mod settings;
mod snapshot;
mod standby_cluster;

pub use apply::{Applied, apply};
pub use command::{Command, Rejected, StampedCommand};
