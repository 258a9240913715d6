//! Coverage labels for commands, epoch stages, request steps and PostgreSQL states. Every `match`
//! is exhaustive, so a new variant needs a label.

use cluster_core::change::Command;
use cluster_core::model::operations::request::Step;
use cluster_core::model::{ClusterState, Phase, PostgresStatus, RequestId};

/// Returns the command's name.
pub fn command(command: &Command) -> &'static str {
    match command {
        Command::Form { .. } => "Form",
        Command::Noop { .. } => "Noop",
        Command::Describe { .. } => "Describe",
        Command::Initialize { .. } => "Initialize",
        Command::Initialized { .. } => "Initialized",
        Command::Grant(_) => "Grant",
        Command::FastForward(_) => "FastForward",
        Command::Revoke { .. } => "Revoke",
        Command::Release { .. } => "Release",
        Command::Promoted { .. } => "Promoted",
        Command::Propose { .. } => "Propose",
        Command::Activate { .. } => "Activate",
        Command::Withdraw { .. } => "Withdraw",
        Command::SetDurability(_) => "SetDurability",
        Command::ChangeSettings { .. } => "ChangeSettings",
        Command::SetPreset { .. } => "SetPreset",
        Command::SettleLease => "SettleLease",
        Command::Ask { .. } => "Ask",
        Command::Step { .. } => "Step",
        Command::End { .. } => "End",
        Command::Schedule(_) => "Schedule",
        Command::Unschedule { .. } => "Unschedule",
        Command::BeginScheduled { .. } => "BeginScheduled",
        Command::DropScheduled { .. } => "DropScheduled",
        Command::BeginMaintenance(_) => "BeginMaintenance",
        Command::EndMaintenance { .. } => "EndMaintenance",
        Command::Pause { .. } => "Pause",
        Command::Resume { .. } => "Resume",
        Command::Dissolve { .. } => "Dissolve",
        Command::AddMember { .. } => "AddMember",
        Command::RemoveMember { .. } => "RemoveMember",
        Command::ReplaceMember { .. } => "ReplaceMember",
        Command::Replaced { .. } => "Replaced",
        Command::BeginSnapshot { .. } => "BeginSnapshot",
        Command::DescribeSnapshot { .. } => "DescribeSnapshot",
        Command::CompleteSnapshot { .. } => "CompleteSnapshot",
        Command::FailSnapshot { .. } => "FailSnapshot",
        Command::LoseSnapshot { .. } => "LoseSnapshot",
        Command::BeginBackup { .. } => "BeginBackup",
        Command::EndBackup { .. } => "EndBackup",
        Command::ReportBackups { .. } => "ReportBackups",
        Command::RequestScrub { .. } => "RequestScrub",
        Command::RecordCorruption { .. } => "RecordCorruption",
        Command::ClearCorruption { .. } => "ClearCorruption",
        Command::RecordOutage { .. } => "RecordOutage",
        Command::RecordUnloggedReset { .. } => "RecordUnloggedReset",
        Command::ReportBypass(_) => "ReportBypass",
        Command::ReportMissing(..) => "ReportMissing",
        Command::SetStandbyLeader { .. } => "SetStandbyLeader",
        Command::SetFirstTimeline { .. } => "SetFirstTimeline",
        Command::Restored { .. } | Command::RestoredBackup { .. } => "Restored",
        Command::BeginRestore { .. } => "BeginRestore",
        Command::RestoreCopied { .. } => "RestoreCopied",
        Command::FailRestore { .. } => "FailRestore",
        Command::BeginGeneration { .. } => "BeginGeneration",
        Command::ConfirmRestore { .. } => "ConfirmRestore",
        Command::UndoRestore { .. } => "UndoRestore",
        Command::Site(_) => "Site",
        Command::Drill(_) => "Drill",
        Command::Security(_) => "Security",
        Command::Upgrade(..) => "Upgrade",
    }
}

/// Every name that [`command`] can return.
pub const COMMANDS: &[&str] = &[
    "Form",
    "Noop",
    "Describe",
    "Initialize",
    "Initialized",
    "Grant",
    "FastForward",
    "Revoke",
    "Release",
    "Promoted",
    "Propose",
    "Activate",
    "Withdraw",
    "SetDurability",
    "ChangeSettings",
    "SetPreset",
    "SettleLease",
    "Ask",
    "Step",
    "End",
    "Schedule",
    "Unschedule",
    "BeginScheduled",
    "DropScheduled",
    "BeginMaintenance",
    "EndMaintenance",
    "Pause",
    "Resume",
    "AddMember",
    "RemoveMember",
    "ReplaceMember",
    "Replaced",
    "BeginSnapshot",
    "DescribeSnapshot",
    "CompleteSnapshot",
    "FailSnapshot",
    "LoseSnapshot",
    "BeginBackup",
    "EndBackup",
    "ReportBackups",
    "RequestScrub",
    "RecordCorruption",
    "ClearCorruption",
    "RecordOutage",
    "RecordUnloggedReset",
    "ReportBypass",
    "ReportMissing",
    "SetStandbyLeader",
    "SetFirstTimeline",
    "Restored",
    "BeginRestore",
    "RestoreCopied",
    "FailRestore",
    "BeginGeneration",
    "ConfirmRestore",
    "UndoRestore",
    "Site",
    "Drill",
    "Security",
    "Upgrade",
];

/// Returns the stage of the newest epoch.
pub fn stage(state: &ClusterState) -> &'static str {
    match &state.latest_epoch {
        None => "none",
        Some(epoch_state) => match epoch_state.phase {
            Phase::Granted if epoch_state.is_activated => "activated",
            Phase::Granted if epoch_state.fork.is_some() => "promoted",
            Phase::Granted => "granted",
            Phase::Revoked => "revoked",
            Phase::Released => "released",
        },
    }
}

/// Returns the step of a request.
pub fn step(state: &ClusterState, id: &RequestId) -> &'static str {
    match state.requests.get(id).map(|request| &request.step) {
        None => "none",
        Some(Step::Accepted) => "accepted",
        Some(Step::Prepare { .. }) => "prepare",
        Some(Step::Drain { .. }) => "drain",
        Some(Step::Rolling { .. }) => "rolling",
        Some(Step::Moving { .. }) => "moving",
        Some(Step::Ended(_)) => "ended",
    }
}

/// Returns the name of a PostgreSQL status.
pub fn postgres(status: &PostgresStatus) -> &'static str {
    match status {
        PostgresStatus::Unknown { .. } => "unknown",
        PostgresStatus::Empty => "empty",
        PostgresStatus::Unusable { .. } => "unusable",
        PostgresStatus::Stopped(_) => "stopped",
        PostgresStatus::Starting { .. } => "starting",
        PostgresStatus::Standby(_) => "standby",
        PostgresStatus::Primary(_) => "primary",
        PostgresStatus::Unresponsive { .. } => "unresponsive",
        PostgresStatus::Stopping => "stopping",
    }
}
