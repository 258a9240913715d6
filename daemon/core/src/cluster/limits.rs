//! Limits on what a command may add to the cluster state.
//!
//! They are enforced before a command is proposed. `apply` must not use them, because the log may
//! hold larger commands from earlier versions.

use super::command::Command;
use super::state::ClusterState;
use crate::base::lineage::{GenerationLineage, LineageRoot};
use crate::base::text::{MAX_TEXT_BYTES, shortened};
use crate::base::{Cause, Rejected};
use crate::features::backups::state::run::BackupOutcome;
use crate::features::drills::commands::DrillCommand;
use crate::features::planned_work::state::request::{RequestOutcome, Step};
use crate::features::restore::state::RestoreStage;
use crate::features::settings::values::Settings;
use crate::features::sites::commands::SiteCommand;

/// The largest total size of the settings. The state holds a copy for each retained revision.
pub const MAX_SETTINGS_BYTES: usize = 128 * 1024;
/// The most open requests. Unlike finished ones, they are never removed from the state.
pub const MAX_OPEN_REQUESTS: usize = 100;
/// The most members, including witnesses.
pub const MAX_MEMBERS: usize = 64;
/// The most restores that can be undone in a row. Each adds three levels to the stored lineage, and
/// a snapshot with more than 128 levels cannot be decoded.
const MAX_UNDONE_RESTORES: usize = 32;
/// The most problems that a verification records.
const MAX_PROBLEMS: usize = 50;

/// Checks that `command` does not grow the state beyond a limit.
///
/// # Errors
///
/// The limit that it would exceed.
pub fn check(state: &ClusterState, command: &Command) -> Result<(), Rejected> {
    match command {
        Command::ChangeSettings { change, .. } => {
            check_settings(&state.settings, &change.applied_to(&state.settings))
        }
        Command::Ask { id, kind, .. } => {
            // A backlog of reloads and restarts must not prevent a failover.
            let is_exempt = kind.moves_primary() || state.requests.contains_key(id);
            if is_exempt || state.open_requests().len() < MAX_OPEN_REQUESTS {
                return Ok(());
            }
            Err(Rejected::Refused(format!(
                "too many open requests (at most {MAX_OPEN_REQUESTS}); wait for them or cancel \
                 some (see `clusterctl status`)"
            )))
        }
        Command::AddMember { member, .. }
            if state.members.len() >= MAX_MEMBERS && !state.members.contains_key(member) =>
        {
            Err(Rejected::Refused(format!(
                "cannot add {member}: a cluster has at most {MAX_MEMBERS} members"
            )))
        }
        Command::UndoRestore { .. } if undone_restores(state) >= MAX_UNDONE_RESTORES => {
            Err(Rejected::Refused(format!(
                "cannot undo more than {MAX_UNDONE_RESTORES} restores in a row; confirm this one, \
                 then restore to another point"
            )))
        }
        _ => Ok(()),
    }
}

fn check_settings(current: &Settings, next: &Settings) -> Result<(), Rejected> {
    let size = |settings: &Settings| -> usize {
        let rows = settings.rows();
        rows.iter()
            .map(|(key, value)| key.len() + value.len())
            .sum()
    };
    let bytes = size(next);
    // Settings that an earlier version let grow beyond the limit can still be reduced.
    if bytes <= MAX_SETTINGS_BYTES || bytes <= size(current) {
        return Ok(());
    }
    Err(Rejected::BadSettings(vec![format!(
        "settings: the keys and values would total {bytes} bytes (at most {MAX_SETTINGS_BYTES})"
    )]))
}

/// How many restores were undone in a row before the one that can be undone now.
fn undone_restores(state: &ClusterState) -> usize {
    let stage = state.restore.as_ref().map(|restore| &restore.stage);
    let Some(RestoreStage::Turned { before, .. }) = stage else {
        return 0;
    };
    let mut lineage: Option<&GenerationLineage> = before.lineage.as_deref();
    let mut count = 0;
    while let Some(LineageRoot::Undone {
        lineage: earlier, ..
    }) = lineage.map(|lineage| &lineage.root)
    {
        count += 1;
        lineage = earlier.as_deref();
    }
    count
}

/// Shortens the free text in `command`, so that a long error message cannot prevent it from being
/// recorded.
pub fn shorten_texts(command: &mut Command) {
    for text in texts(command) {
        if text.len() > MAX_TEXT_BYTES {
            *text = shortened(text);
        }
    }
}

fn texts(command: &mut Command) -> Vec<&mut String> {
    match command {
        Command::Release {
            why: Cause::Other(text),
            ..
        }
        | Command::DropScheduled { why: text, .. }
        | Command::FailSnapshot { why: text, .. }
        | Command::LoseSnapshot { why: text, .. }
        | Command::SetStandbyLeader { why: text, .. }
        | Command::FailRestore { why: text, .. }
        | Command::RecordCorruption { detail: text, .. }
        | Command::ReportMissing(_, text)
        | Command::ChangeSettings { by: text, .. }
        | Command::Ask { by: text, .. }
        | Command::Unschedule { by: text, .. }
        | Command::EndMaintenance { by: text, .. }
        | Command::Pause { by: text }
        | Command::Resume { by: text }
        | Command::Dissolve { by: text, .. }
        | Command::AddMember { by: text, .. }
        | Command::RemoveMember { by: text, .. }
        | Command::ReplaceMember { by: text, .. }
        | Command::ConfirmRestore { by: text, .. }
        | Command::UndoRestore { by: text, .. }
        | Command::RequestScrub { by: text } => vec![text],
        Command::End { outcome, .. }
        | Command::Step {
            step: Step::Ended(outcome),
            ..
        } => match outcome {
            RequestOutcome::Done { text } | RequestOutcome::Failed { why: text } => vec![text],
        },
        Command::Grant(grant) => grant.loss.iter_mut().collect(),
        Command::Schedule(spec) => vec![&mut spec.by],
        Command::BeginMaintenance(spec) => vec![&mut spec.by],
        Command::BeginSnapshot { spec, .. } => vec![&mut spec.by],
        Command::BeginRestore { spec, .. } => vec![&mut spec.by],
        Command::EndBackup { outcome, .. } => backup_texts(outcome),
        Command::Site(site) => site_texts(site),
        Command::Drill(drill) => drill_texts(drill),
        Command::Upgrade(_, command) => command.texts(),
        Command::Shutdown(command) => command.texts(),
        Command::Form { .. }
        | Command::Noop { .. }
        | Command::Describe { .. }
        | Command::Initialize { .. }
        | Command::Initialized { .. }
        | Command::FastForward(_)
        | Command::Revoke { .. }
        | Command::Release { .. }
        | Command::Promoted { .. }
        | Command::Propose { .. }
        | Command::Activate { .. }
        | Command::Withdraw { .. }
        | Command::SetDurability(_)
        | Command::SetPreset { .. }
        | Command::SettleLease
        | Command::Step { .. }
        | Command::BeginScheduled { .. }
        | Command::Replaced { .. }
        | Command::DescribeSnapshot { .. }
        | Command::CompleteSnapshot { .. }
        | Command::BeginBackup { .. }
        | Command::ReportBackups { .. }
        | Command::ReportBypass(_)
        | Command::SetFirstTimeline { .. }
        | Command::Restored { .. }
        | Command::RestoredBackup { .. }
        | Command::RestoreCopied { .. }
        | Command::BeginGeneration { .. }
        | Command::ClearCorruption { .. }
        | Command::RecordPresence(_)
        | Command::RecordOutage { .. }
        | Command::RecordUnloggedReset { .. }
        | Command::Security(_) => Vec::new(),
    }
}

/// Also drops the problems of a verification beyond [`MAX_PROBLEMS`].
fn backup_texts(outcome: &mut BackupOutcome) -> Vec<&mut String> {
    match outcome {
        BackupOutcome::Stored { .. } => Vec::new(),
        BackupOutcome::Failed { why: text } | BackupOutcome::Pruned { what: text } => vec![text],
        BackupOutcome::Verified(verification) => {
            let problems = &mut verification.problems;
            if problems.len() > MAX_PROBLEMS {
                let omitted = problems.split_off(MAX_PROBLEMS - 1).len();
                problems.push(format!("{omitted} more problems"));
            }
            problems.iter_mut().collect()
        }
    }
}

fn site_texts(command: &mut SiteCommand) -> Vec<&mut String> {
    match command {
        SiteCommand::Pair { by: text, .. }
        | SiteCommand::Unpair { by: text }
        | SiteCommand::ConfirmActive { by: text }
        | SiteCommand::DiscardDiverged { by: text }
        | SiteCommand::BeginDemotion { by: text, .. }
        | SiteCommand::ForceDemotion { by: text, .. }
        | SiteCommand::Promote { by: text, .. }
        | SiteCommand::Resolve { by: text, .. }
        | SiteCommand::BeginStep { by: text, .. }
        | SiteCommand::CancelHandoff { by: text }
        | SiteCommand::AbortDemotion { cause: text, .. }
        | SiteCommand::RestartHandoff { cause: text, .. }
        | SiteCommand::EndStep { detail: text, .. } => vec![text],
        SiteCommand::ReserveTimelines { .. }
        | SiteCommand::UpdatePairing { .. }
        | SiteCommand::RecordSettings(_)
        | SiteCommand::RecordDatabase(_)
        | SiteCommand::AdoptDatabase
        | SiteCommand::RecordBackupSettings { .. }
        | SiteCommand::RecordSiteOutage { .. }
        | SiteCommand::StopPrimary { .. }
        | SiteCommand::RecordFinalPosition { .. }
        | SiteCommand::Demote { .. }
        | SiteCommand::ReclaimOffer { .. }
        | SiteCommand::AcceptOffer(_)
        | SiteCommand::RefuseOffer(_)
        | SiteCommand::AdoptTerm(_)
        | SiteCommand::Fenced { .. }
        | SiteCommand::OtherRejoined { .. }
        | SiteCommand::Freeze { .. }
        | SiteCommand::RecordFeatureVersion { .. } => Vec::new(),
    }
}

fn drill_texts(command: &mut DrillCommand) -> Vec<&mut String> {
    match command {
        DrillCommand::Begin { request, .. } => vec![&mut request.by, &mut request.reason],
        DrillCommand::Skip { cause: text, .. } | DrillCommand::Cancel { by: text, .. } => {
            vec![text]
        }
        DrillCommand::End { result, .. } => vec![&mut result.detail],
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::{MemberName, RequestId};
    use crate::features::planned_work::state::request::{Request, RequestKind};
    use crate::features::settings::change::SettingsChange;

    fn settings(parameters: usize) -> Settings {
        let mut settings = Settings::default();
        for number in 0..parameters {
            let name = format!("app.p{number}");
            settings.parameters.insert(name, "x".repeat(4000));
        }
        settings
    }

    #[test]
    fn settings_cannot_grow_beyond_the_limit_but_can_shrink_towards_it() {
        let change = |from, to| {
            let state = ClusterState {
                settings: settings(from),
                ..ClusterState::default()
            };
            let command = Command::ChangeSettings {
                change: Box::new(SettingsChange::replace_all(settings(to))),
                expected: None,
                by: String::new(),
            };
            check(&state, &command).map_err(|rejected| rejected.to_string())
        };
        assert_eq!(change(0, 30), Ok(()));
        assert!(change(30, 40).unwrap_err().contains("at most 131072"));
        assert_eq!(change(50, 40), Ok(()));
    }

    #[test]
    fn a_backlog_refuses_new_requests_but_not_a_retry_or_a_failover() {
        let member: MemberName = "a".parse().expect("name");
        let reload = RequestKind::Reload {
            member: member.clone(),
        };
        let mut state = ClusterState::default();
        for index in 0..MAX_OPEN_REQUESTS as u64 {
            let request = Request {
                id: RequestId(index.to_string()),
                kind: reload.clone(),
                by: String::new(),
                at_unix_ms: 0,
                index,
                step: Step::Accepted,
                limit_ms: None,
            };
            state.requests.insert(request.id.clone(), request);
        }
        let is_allowed = |id: &str, kind: &RequestKind| {
            let command = Command::Ask {
                id: RequestId(id.to_owned()),
                kind: kind.clone(),
                by: String::new(),
            };
            check(&state, &command).is_ok()
        };
        assert!(!is_allowed("new", &reload));
        assert!(is_allowed("0", &reload));
        assert!(is_allowed("new", &RequestKind::Failover { to: member }));
    }

    #[test]
    fn a_long_error_is_shortened_instead_of_refused() {
        let end = |why: String| Command::End {
            id: RequestId("1".to_owned()),
            outcome: RequestOutcome::Failed { why },
        };
        let error = "x".repeat(1 << 20);
        let mut command = end(error.clone());
        shorten_texts(&mut command);
        assert_eq!(command, end(shortened(&error)));
    }
}
