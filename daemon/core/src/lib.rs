//! Matriarch's cluster logic, without I/O.
//!
//! [`base`] has the types that all features share. Each of the [`features`] has its state, its
//! commands and its rules, and [`cluster`] joins them into one state machine. Nothing here
//! reads a clock, a file, a socket, a random source or the environment, so the same input always
//! gives the same output, byte for byte. The crate has no dependency that performs I/O.

pub mod base;
pub mod cluster;
pub mod features;
pub mod legacy;

pub use base::{
    Addresses, Cause, ClusterId, ClusterName, Epoch, EpochState, Generation, Incarnation,
    InvalidKeyword, Ledger, LedgerEntry, Lsn, Member, MemberKind, MemberName, NodeId, Phase,
    Position, PostgresStatus, Recurrence, Rejected, RequestId, SealReport, SyncQuorum,
    SyncQuorumId, Tags, TimelineId, WalEnd,
};
pub use cluster::action::{Action, MemberVerdict, WalFrom};
pub use cluster::apply::apply;
pub use cluster::cancel::cancellation;
pub use cluster::command::{Command, StampedCommand};
pub use cluster::context::Applied;
pub use cluster::leader::{DecisionRule, RULES, decide_cluster, explain};
pub use cluster::member::decide_member;
pub use cluster::reason::Reason;
pub use cluster::report::{Health, MemberReport, ReceivedReport};
pub use cluster::state::ClusterState;
pub use cluster::verdict::{RuleVerdict, Verdict, VoterChange};
pub use cluster::view::{ClusterView, MemberView};
pub use features::backups::state::archive_audit::{ArchiveAudit, AuditFindings};
pub use features::backups::state::catalog::CataloguedBackup;
pub use features::backups::state::run::{BackupOutcome, BackupRun, RunKind, Verification};
pub use features::failover::fault_tolerance::{BlockedFailover, FaultTolerance, blocked};
pub use features::failover::member::fencing::wants_renewal;
pub use features::history::detail::Detail;
pub use features::history::entry::EventKind;
pub use features::history::primary_change::{ChangeKind, Estimate, PrimaryChange, Progress};
pub use features::planned_work::state::maintenance::Maintenance;
pub use features::planned_work::state::request::{Request, RequestKind, RequestOutcome};
pub use features::planned_work::state::schedule::Schedule;
pub use features::replication::sync_status::{StandbySyncStatus, SyncStatus, sync_status};
pub use features::restore::leader::cannot_undo;
pub use features::restore::state::{Restore, RestoreStage};
pub use features::settings::change::SettingsChange;
pub use features::settings::parse::Assignment;
pub use features::settings::recovery::{RecoverySetting, RecoverySettings};
pub use features::settings::values::Settings;
pub use features::snapshots::state::{Snapshot, SnapshotId};

#[cfg(test)]
#[path = "../../../tests/fuzz/mutation.rs"]
mod mutation;

#[cfg(test)]
mod fuzz;
