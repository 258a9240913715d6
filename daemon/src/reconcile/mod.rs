//! The two control loops. Each observes, decides and takes at most one step per iteration.
//!
//! ```text
//!   member loop (every member)                  leader loop (the Raft leader)
//!   guard, PostgreSQL, lease, cluster state     member reports, granter, cluster state
//!        │ MemberView                                 │ ClusterView
//!        ▼                                            ▼
//!   decide_member ─ Action ─► execute            decide_cluster ─ Verdict ─► propose
//!        │                                            │
//!        └─ report ─► leader ◄─ merged view ──────────┘
//! ```
//!
//! The leader loop only proposes commands; the member loop only acts on the local server. Iterations
//! are short: an action runs as a separate task while the loop keeps observing, reporting and, if
//! necessary, fencing. Background tasks run next to the member loop; on the primary, one of them
//! applies the latest sync quorum.

pub mod act;
pub mod backend;
pub mod cluster_loop;
mod collations;
mod commit_watch;
mod copying;
mod credentials;
pub mod durable;
pub mod foresight;
mod handing_over;
pub mod high_water;
mod loop_checks;
mod lowering;
pub mod member_loop;
mod memory;
pub(crate) mod neighbours;
pub mod observe;
pub mod parameters;
pub mod probes;
mod promoting;
pub mod readiness;
mod rejoining;
mod reloading;
mod replaced;
pub mod reports;
mod restoring;
pub mod rule_keeper;
mod running;
pub mod scrubber;
mod sealing;
mod slots;
mod telling;
