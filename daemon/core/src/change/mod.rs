//! State transitions: the commands that change the cluster state, and their validation.

pub mod apply;
pub mod command;
pub mod feature;
pub(crate) mod handlers;
pub mod invariants;

pub use apply::{Applied, apply};
pub use command::{Command, Rejected, StampedCommand};
