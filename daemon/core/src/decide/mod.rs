//! Pure decision functions.
//!
//! The Raft leader calls [`decide_cluster`] to choose the next change to the cluster state. Every
//! member calls [`decide_member`] to choose the next action that brings its PostgreSQL in line with
//! that state.

pub mod explain;
pub mod leader;
pub mod limitations;
pub mod member;
pub mod pacing;
pub mod quorum_recovery;
mod rank;
pub mod reason;
pub mod site_role;
mod successor;
pub mod survey;
pub mod sync;
mod verdict;

pub use explain::explain;
pub use explain::fault_tolerance::{BlockedFailover, FaultTolerance, blocked};
pub use explain::sync_status::{StandbySyncStatus, SyncStatus, sync_status};
pub use leader::restore::cannot_undo;
pub use leader::{DecisionRule, RULES, RuleVerdict, Verdict, VoterChange, decide_cluster};
pub use member::cancel::cancellation;
pub use member::fencing::wants_renewal;
pub use member::{Action, MemberVerdict, WalFrom, decide_member};
pub use reason::Reason;
