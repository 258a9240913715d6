//! Pure decision functions.
//!
//! The Raft leader calls [`decide_cluster`] to choose the next change to the cluster state. Every
//! member calls [`decide_member`] to choose the next action that brings its PostgreSQL in line with
//! that state.

pub mod archive_only;
pub mod backups;
pub mod bypass;
pub mod candidate;
pub mod cascade;
pub mod cluster;
pub mod confirming;
pub mod corruption;
pub mod explain;
pub mod failover;
pub mod fencing;
pub mod give_way;
mod health;
pub mod losses;
pub mod lowering;
pub mod maintenance;
pub mod member;
pub mod membership;
pub mod missing;
pub mod pace;
pub mod pause;
pub mod quarantine;
pub mod reason;
pub mod rejoin;
pub mod requests;
pub mod restore;
pub mod retry;
mod rollback;
pub mod rolling;
pub mod room;
pub mod rule_setter;
pub mod schedules;
pub mod seal;
mod slot_copies;
pub mod slots;
pub mod snapshots;
pub mod standby_cluster;
pub mod standby_watch;
pub mod sync_standbys;
pub mod upkeep;
pub mod wanted_rule;

pub use cluster::{RULES, DecisionRule, RuleVerdict, Verdict, VoterChange, decide_cluster};
pub use confirming::{StandbySyncStatus, SyncStatus, sync_status};
pub use explain::explain;
pub use fencing::wants_renewal;
pub use losses::{BlockedFailover, FaultTolerance, blocked};
pub use member::{Action, MemberVerdict, WalFrom, decide_member};
pub use reason::Reason;
pub use restore::cannot_undo;
pub use room::clone_abort_reason;
