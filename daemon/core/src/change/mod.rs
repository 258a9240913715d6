//! State transitions: the commands that change the cluster state, and their validation.

pub mod apply;
pub mod command;
pub mod conflicts;
mod context;
pub mod feature;
pub(crate) mod handlers;
pub mod invariants;
pub mod limits;

pub use apply::apply;
pub use command::{Command, Rejected, StampedCommand};
pub use context::Applied;
