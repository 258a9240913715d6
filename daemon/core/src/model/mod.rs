//! Data types: the replicated [`ClusterState`], the members' reports and the inputs of decisions.

pub mod backup;
mod cause;
pub mod cluster;
pub mod epoch;
pub mod ids;
mod keyword;
pub mod operations;
pub mod progress;
pub mod replication;
pub mod security;
pub mod settings;
pub mod site;
pub mod terminal;
pub mod text;
pub mod units;
pub mod wal;

pub use backup::archive_audit::{ArchiveAudit, AuditFindings};
pub use backup::catalog::CataloguedBackup;
pub use backup::restore::{Restore, RestoreStage};
pub use backup::run::{BackupOutcome, BackupRun, RunKind, Verification};
pub use backup::snapshot::{Snapshot, SnapshotId};
pub use cause::Cause;
pub use cluster::history::EventKind;
pub use cluster::history::primary_change::{ChangeKind, Estimate, PrimaryChange, Progress};
pub use cluster::member::{Addresses, Member, MemberKind, MemberReport, Tags};
pub use cluster::postgres::PostgresStatus;
pub use cluster::state::{ClusterState, EpochState, Phase};
pub use epoch::{Epoch, Generation};
pub use ids::{ClusterId, ClusterName, Incarnation, MemberName, NodeId, RequestId, SyncQuorumId};
pub use keyword::InvalidKeyword;
pub use operations::maintenance::Maintenance;
pub use operations::request::{Request, RequestKind, RequestOutcome};
pub use operations::schedule::Schedule;
pub use replication::sync_quorum::SyncQuorum;
pub use settings::Settings;
pub use settings::change::SettingsChange;
pub use settings::parse::Assignment;
pub use settings::recovery::{RecoverySetting, RecoverySettings};
pub use settings::recurrence::Recurrence;
pub use wal::ledger::{Ledger, LedgerEntry, Position};
pub use wal::lsn::Lsn;
pub use wal::timeline::TimelineId;

#[cfg(test)]
mod fuzz;
