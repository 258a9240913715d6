//! What joins the features: the replicated state, the commands, and the order of decisions.

pub mod action;
pub mod apply;
pub mod cancel;
pub mod command;
pub mod conflicts;
pub(crate) mod context;
pub mod feature_version;
pub mod invariants;
pub mod leader;
pub mod leader_memory;
pub mod limits;
pub mod member;
pub mod member_memory;
pub mod operations;
pub mod outcome;
pub mod pacing;
pub mod progress;
pub mod reason;
pub mod report;
pub mod retry;
pub mod state;
pub(crate) mod verdict;
pub mod view;
