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

pub mod actions;
pub mod backend;
pub mod background;
pub mod durable;
pub mod leader;
pub mod local_status;
pub(crate) mod loop_status;
pub mod member;
pub mod observe;
pub(crate) mod other_members;
mod peer_calls;
