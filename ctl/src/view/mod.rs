//! Serializable views of gRPC responses. They keep the JSON and YAML keys stable when the protocol
//! changes. LSNs are strings in PostgreSQL's notation.

mod backups;
mod checks;
mod history;
mod members;
mod requests;
mod settings;
mod status;

use cluster_core::model::Lsn;

pub use backups::{AuditView, BackupRunView, BackupsView, ObjectiveView, VerificationView};
pub use checks::CheckView;
pub use history::{EventView, HistoryView};
pub use members::{ArchiveView, BusyView, MaintenanceView, MemberView, PendingView, ProbeView};
pub use requests::{RequestView, ScheduleView, step_word};
pub use settings::{SettingsRowView, SettingsView, SyncPriorityView};
pub use status::{
    BlockedView, CandidateView, ConfirmingView, JoinerView, MissingView, PauseView, ReignView,
    RuleView, StatusView, VerdictView,
};

/// Returns `None` for an empty string.
pub fn some(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}

fn lsn(position: u64) -> String {
    Lsn(position).to_string()
}
