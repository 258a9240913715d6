//! The state of a member's server, as Patroni names it.

use crate::base::PostgresStatus;
use crate::cluster::report::MemberReport;

/// The state of a member's server. The names are Patroni's, except for `witness`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
#[allow(missing_docs)]
pub enum ServerState {
    /// There is no recent report, or the server does not answer.
    Unknown,
    #[strum(serialize = "initializing new cluster")]
    Initializing,
    #[strum(serialize = "creating replica")]
    Cloning,
    Stopped,
    Crashed,
    #[strum(serialize = "start failed")]
    StartFailed,
    Starting,
    Running,
    Streaming,
    #[strum(serialize = "in archive recovery")]
    InArchiveRecovery,
    Stopping,
    Witness,
}

impl ServerState {
    /// The state of the server itself, which is `Running` for every standby that answers.
    pub fn of(report: &MemberReport) -> ServerState {
        use PostgresStatus::*;
        let busy_with = report.busy.as_ref().map(|busy| busy.with.as_str());
        match (&report.postgres, busy_with) {
            (Standby(_) | Primary(_), _) => ServerState::Running,
            (_, Some("initdb")) => ServerState::Initializing,
            (_, Some("clone" | "basebackup")) => ServerState::Cloning,
            // The data directory is unusable until the rewind has finished.
            (Unusable { .. }, Some("rewind")) => ServerState::Stopped,
            (Unknown { .. } | Unresponsive { .. }, _) => ServerState::Unknown,
            (Unusable { .. }, _) => ServerState::StartFailed,
            (Stopped(stopped), _) if !stopped.clean => ServerState::Crashed,
            (Empty | Stopped(_), _) => ServerState::Stopped,
            (Starting { .. }, _) => ServerState::Starting,
            (Stopping, _) => ServerState::Stopping,
        }
    }

    /// How a standby gets its WAL, if it does.
    pub fn of_replication(report: &MemberReport) -> Option<ServerState> {
        let PostgresStatus::Standby(standby) = &report.postgres else {
            return None;
        };
        if standby.is_streaming() {
            return Some(ServerState::Streaming);
        }
        standby
            .archive_silent_for_ms
            .map(|_| ServerState::InArchiveRecovery)
    }

    /// Whether the server answers queries.
    pub fn is_up(self) -> bool {
        use ServerState::*;
        matches!(self, Running | Streaming | InArchiveRecovery)
    }

    /// The name.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}
