//! Which open operations prevent another from starting.
//!
//! The table is checked before a proposal, so that a refusal names the operation and its next step.
//! The handlers keep their own checks, because only `apply` is free of races.
//! `tests/rules/operations` compares the two for every pair and writes the manual's table.

use super::command::Command;
use super::state::ClusterState;
use crate::base::operation::{HandoffPhase, Operation, OperationKind, RestorePhase, UpgradePhase};
use crate::base::{MemberName, Rejected};
use crate::features::backups::state::run::RunKind;
use crate::features::drills::commands::DrillCommand;
use crate::features::drills::state::DrillKind;
use crate::features::planned_work::commands::ShutdownCommand;
use crate::features::planned_work::state::request::RequestKind;
use crate::features::security::commands::SecurityCommand;
use crate::features::security::commands::tls::TlsCommand;
use crate::features::sites::commands::SiteCommand;
use crate::features::upgrade::commands::UpgradeCommand;
use crate::features::upgrade::state::UpgradeStage;

/// An operation that is about to start. Automatic failover is not one: nothing here can refuse it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr, strum::EnumIter)]
#[strum(serialize_all = "kebab-case")]
#[allow(missing_docs)]
pub enum Start {
    Switchover,
    Failover,
    Restart,
    RollingRestart,
    Reload,
    Reinit,
    /// The leader's own request because of a fault. To `apply`, it is an ordinary switchover or reinit.
    Repair,
    Restore,
    Snapshot,
    Backup,
    Verify,
    Prune,
    FailoverDrill,
    RestoreDrill,
    SiteDrill,
    Demotion,
    ForcedDemotion,
    Promotion,
    Handoff,
    Pairing,
    Unpairing,
    /// It is never proposed, because there is no majority to commit it.
    QuorumRecovery,
    CaRotation,
    MemberAddition,
    MemberRemoval,
    MemberReplacement,
    Maintenance,
    Schedule,
    Upgrade,
    Stop,
}

/// When an open operation prevents a start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Conflict {
    /// Whichever members they concern.
    Always,
    /// If both concern the same member.
    SameMember,
}

/// The conflict table. `None` means that `starting` is accepted.
pub fn conflict(starting: Start, running: OperationKind) -> Option<Conflict> {
    use OperationKind as Open;
    use RestorePhase::*;
    use Start::*;
    // These reduce redundancy and can wait, so they give way to other work.
    const DEFERRABLE: &[Start] = &[FailoverDrill, Repair, MemberRemoval, Upgrade];
    // Only one operation at a time may choose the next primary.
    const MOVES: &[Start] = &[Switchover, Failover];
    // These would invalidate the data that an undo returns to.
    const NEW_DATA: &[Start] = &[Restore, Demotion, ForcedDemotion];
    // These depend on which site is active.
    const SITE: &[Start] = &[Demotion, FailoverDrill, SiteDrill, Pairing, Upgrade];
    // These need a running server. Maintenance could exclude the only member that can be promoted.
    const SERVER: &[Start] = &[
        Restart,
        RollingRestart,
        Reinit,
        Snapshot,
        Backup,
        Maintenance,
    ];

    if starting == Stop {
        return prevents_stop(running).then_some(Conflict::Always);
    }
    let refused: &[&[Start]] = match running {
        Open::Switchover | Open::Failover => &[DEFERRABLE, MOVES, &[Demotion]],
        // Requests to one member are queued, not refused.
        Open::Restart | Open::Reload | Open::Reinit => &[DEFERRABLE],
        Open::RollingRestart => &[DEFERRABLE, &[RollingRestart]],
        Open::Restore(Copying | Unconfirmed) => &[DEFERRABLE, NEW_DATA],
        Open::Restore(Stopping) => &[DEFERRABLE, NEW_DATA, MOVES],
        // The survivors of a lost majority could hold data of different generations.
        Open::Restore(Promoting | Undoing) => &[DEFERRABLE, NEW_DATA, MOVES, &[QuorumRecovery]],
        Open::Restore(Reverting) => &[&[Restore, QuorumRecovery, Upgrade]],
        Open::Upgrade(UpgradePhase::Converting) => &[DEFERRABLE, NEW_DATA, MOVES, SITE, SERVER],
        Open::Upgrade(UpgradePhase::Switching) => {
            &[DEFERRABLE, NEW_DATA, MOVES, SITE, SERVER, &[QuorumRecovery]]
        }
        Open::Upgrade(UpgradePhase::Unconfirmed) => &[DEFERRABLE, NEW_DATA, SITE],
        // A change of primary invalidates the copy, which is acceptable except for a drill.
        Open::Snapshot => &[&[Snapshot, FailoverDrill, Upgrade]],
        Open::Backup => &[&[Backup, FailoverDrill, Upgrade]],
        Open::Verify => &[&[Verify]],
        Open::Prune => &[&[Prune]],
        Open::Drill => &[&[FailoverDrill, RestoreDrill, SiteDrill, Upgrade]],
        Open::Demotion => &[SITE, MOVES, &[Restore, Unpairing]],
        Open::Promotion => &[SITE],
        Open::Handoff(HandoffPhase::Unconfirmed) => &[&[Promotion]],
        Open::Handoff(HandoffPhase::Confirmed) => &[SITE, &[Promotion]],
        Open::CaRotation => &[&[CaRotation]],
        Open::Stop => &[
            DEFERRABLE,
            NEW_DATA,
            MOVES,
            SITE,
            SERVER,
            &[Reload, RestoreDrill, Promotion, Handoff],
        ],
        Open::Pause => &[&[FailoverDrill, Repair, Schedule, Upgrade]],
        Open::Maintenance if starting == Repair => return Some(Conflict::SameMember),
        Open::Maintenance | Open::MemberJoin => &[&[FailoverDrill, Upgrade]],
        Open::Schedule if starting == MemberRemoval => return Some(Conflict::SameMember),
        Open::Scrub
        | Open::Schedule
        | Open::QuorumRecovery
        | Open::Handoff(HandoffPhase::Promoted) => &[],
    };
    let is_refused = refused.iter().any(|group| group.contains(&starting));
    is_refused.then_some(Conflict::Always)
}

/// A stop gives way to whatever needs a running server, and to a pause, which would start none.
fn prevents_stop(running: OperationKind) -> bool {
    use OperationKind::*;
    match running {
        Restore(phase) => phase != RestorePhase::Unconfirmed,
        Upgrade(phase) => phase != UpgradePhase::Unconfirmed,
        Handoff(phase) => phase == HandoffPhase::Confirmed,
        Switchover | Failover | Restart | RollingRestart | Reload | Reinit | Snapshot | Backup
        | Drill | Demotion | Promotion | Pause => true,
        Verify | Prune | Scrub | QuorumRecovery | CaRotation | MemberJoin | Maintenance
        | Schedule | Stop => false,
    }
}

/// Describes the first open operation that prevents `starting` on `member`, with the remedy.
pub fn obstacle(
    state: &ClusterState,
    starting: Start,
    member: Option<&MemberName>,
) -> Option<String> {
    obstacle_among(state.operations(), starting, member)
}

/// Like [`obstacle`], for a list that may include the operations that members report.
pub fn obstacle_among(
    open: Vec<Operation>,
    starting: Start,
    member: Option<&MemberName>,
) -> Option<String> {
    let prevents = |open: &Operation| match conflict(starting, open.kind) {
        Some(Conflict::Always) => true,
        Some(Conflict::SameMember) => member.is_some_and(|name| open.members.contains(name)),
        None => false,
    };
    let open = open.into_iter().find(prevents)?;
    let is_repeated = open.kind.as_str() == <&str>::from(starting);
    Some(describe_obstacle(&open, is_repeated))
}

/// Describes an operation that prevents another, with the remedy.
pub fn describe_obstacle(open: &Operation, is_same_kind: bool) -> String {
    let mut text = match open.kind {
        OperationKind::Pause => "the cluster is paused".to_owned(),
        OperationKind::Stop if open.needs_operator => "the cluster is stopped".to_owned(),
        OperationKind::Schedule => format!("the {} is scheduled", open.description),
        _ => format!("the {} is in progress", open.description),
    };
    if is_same_kind {
        text += ", and only one can run at a time";
    }
    text += &format!("; {}", open.next_step);
    if open.can_cancel {
        text += &format!(", or run `clusterctl cancel {}`", open.id);
    }
    text
}

/// Checks that `command` starts nothing that conflicts with an open operation.
///
/// # Errors
///
/// The operation that prevents it.
pub fn check(state: &ClusterState, command: &Command) -> Result<(), Rejected> {
    let member = match command {
        Command::RemoveMember { member, .. } => Some(member),
        _ => None,
    };
    let found = Start::of(state, command).and_then(|start| obstacle(state, start, member));
    found.map_or(Ok(()), |text| Err(Rejected::Refused(text)))
}

/// The check of `apply` for the pairs that include an upgrade or a stop. Changing one of those pairs
/// in the table therefore needs a new feature version.
///
/// # Errors
///
/// The operation that prevents `starting`.
pub fn check_exclusive(state: &ClusterState, starting: Start) -> Result<(), Rejected> {
    let open = match starting {
        Start::Upgrade | Start::Stop => state.operations(),
        _ => state
            .open_upgrade()
            .into_iter()
            .chain(state.open_shutdown())
            .collect(),
    };
    obstacle_among(open, starting, None).map_or(Ok(()), |text| Err(Rejected::Refused(text)))
}

impl From<&RequestKind> for Start {
    fn from(kind: &RequestKind) -> Start {
        match kind {
            RequestKind::Switchover { .. } => Start::Switchover,
            RequestKind::Failover { .. } => Start::Failover,
            RequestKind::Restart { .. } => Start::Restart,
            RequestKind::RestartPending => Start::RollingRestart,
            RequestKind::Reload { .. } => Start::Reload,
            RequestKind::Reinit { .. } => Start::Reinit,
        }
    }
}

impl Start {
    /// What `command` starts. A client may repeat a command, and the repetition starts nothing.
    pub fn of(state: &ClusterState, command: &Command) -> Option<Start> {
        Some(match command {
            Command::Ask { id, kind, .. } if !state.requests.contains_key(id) => kind.into(),
            Command::BeginRestore { id, .. } if state.restore.iter().all(|it| it.id != *id) => {
                Start::Restore
            }
            Command::BeginSnapshot { id, .. } if !state.snapshots.contains_key(id) => {
                Start::Snapshot
            }
            Command::BeginBackup { what, .. } => match what {
                RunKind::Backup => Start::Backup,
                RunKind::Verify => Start::Verify,
                RunKind::Prune => Start::Prune,
            },
            Command::Drill(command) => match &**command {
                DrillCommand::Begin { request, .. } => request.kind.into(),
                _ => return None,
            },
            Command::Security(command) => match **command {
                SecurityCommand::Tls(TlsCommand::TrustNext { .. }) => Start::CaRotation,
                _ => return None,
            },
            Command::Upgrade(id, command) => {
                let own = state.upgrades.latest.as_ref().filter(|it| it.id == *id);
                match (&**command, own.map(|it| it.stage)) {
                    (UpgradeCommand::Begin(_), None)
                    | (UpgradeCommand::Proceed, Some(UpgradeStage::Checking)) => Start::Upgrade,
                    _ => return None,
                }
            }
            Command::Site(command) => Start::of_site(state, command)?,
            Command::Shutdown(ShutdownCommand::Stop { .. }) if state.shutdown.is_none() => {
                Start::Stop
            }
            Command::AddMember { .. } => Start::MemberAddition,
            Command::RemoveMember { .. } => Start::MemberRemoval,
            Command::ReplaceMember { .. } => Start::MemberReplacement,
            Command::BeginMaintenance(_) => Start::Maintenance,
            Command::Schedule(spec)
                if !state.requests.contains_key(&spec.id)
                    && state.schedules.iter().all(|it| it.id != spec.id) =>
            {
                Start::Schedule
            }
            _ => return None,
        })
    }

    fn of_site(state: &ClusterState, command: &SiteCommand) -> Option<Start> {
        let (site, is_active) = (&state.site, state.settings.standby_cluster.is_none());
        Some(match command {
            SiteCommand::BeginDemotion { id, .. }
                if site.demotion.iter().all(|it| it.id != *id) =>
            {
                Start::Demotion
            }
            SiteCommand::ForceDemotion { .. } if is_active => Start::ForcedDemotion,
            SiteCommand::Promote { id, .. } if site.term.id != id.0 => Start::Promotion,
            SiteCommand::Resolve { .. } | SiteCommand::BeginStep { .. } => Start::Handoff,
            SiteCommand::Pair { pairing, .. } if site.pairing.as_ref() != Some(pairing) => {
                Start::Pairing
            }
            SiteCommand::Unpair { .. } => Start::Unpairing,
            _ => return None,
        })
    }
}

impl From<DrillKind> for Start {
    fn from(kind: DrillKind) -> Start {
        match kind {
            DrillKind::Failover => Start::FailoverDrill,
            DrillKind::Restore => Start::RestoreDrill,
            DrillKind::Site => Start::SiteDrill,
        }
    }
}
