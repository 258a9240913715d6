//! A command for every start, and a state for every open operation.

use std::collections::{BTreeMap, BTreeSet};

use cluster_core::base::operation::{
    HandoffPhase, OperationKind as Kind, RestorePhase, UpgradePhase,
};
use cluster_core::base::remote_primary::RemotePrimary;
use cluster_core::cluster::command::COMMAND_VERSION;
use cluster_core::cluster::conflicts::Start;
use cluster_core::features::drills::commands::DrillCommand;
use cluster_core::features::drills::state::{DrillFault, DrillKind, DrillRequest, DrillRunner};
use cluster_core::features::planned_work::commands::{
    MaintenanceSpec, ScheduleSpec, ShutdownCommand,
};
use cluster_core::features::planned_work::state::schedule::{DueTime, ScheduledAction};
use cluster_core::features::quorum_recovery::state::{QuorumRecovery, RaftGeneration};
use cluster_core::features::restore::state::{RestoreSpec, RestoreTarget, RestoredCopy};
use cluster_core::features::security::commands::SecurityCommand;
use cluster_core::features::security::commands::tls::TlsCommand;
use cluster_core::features::security::state::tls::{Authority, TlsMode};
use cluster_core::features::sites::commands::SiteCommand;
use cluster_core::features::sites::state::{
    Confirmation, HandoffStep, Pairing, Side, SiteTerm, StepState,
};
use cluster_core::features::snapshots::commands::SnapshotSpec;
use cluster_core::features::upgrade::commands::UpgradeCommand;
use cluster_core::features::upgrade::state::{UpgradeSpec, UpgradeStage};
use cluster_core::{
    Applied, ClusterState, Command, Epoch, Incarnation, Lsn, MemberKind, Recurrence, Rejected,
    RequestId, RequestKind, RunKind, SnapshotId, StampedCommand, TimelineId, WalEnd,
};

use crate::cluster::{name, revoke, serving, set};
use crate::typed_events::apply;

/// The number of the open operation's id, and of the one that starts.
pub const OPEN: u8 = 1;
pub const NEW: u8 = 2;

/// Applies a command without the invariants, which an operation in isolation does not satisfy.
pub fn run(state: &mut ClusterState, command: Command) -> Result<Applied, Rejected> {
    let stamp = StampedCommand {
        version: COMMAND_VERSION,
        at_unix_ms: 0,
        command,
    };
    apply(state, 9, &stamp)
}

pub fn site(command: SiteCommand) -> Command {
    Command::Site(Box::new(command))
}

fn remote() -> RemotePrimary {
    "other:5432".parse().expect("an address")
}

fn pairing(key: u8) -> Pairing {
    Pairing {
        id: "pair".to_owned(),
        side: Side::First,
        slot: "other".to_owned(),
        other_name: "other".parse().expect("a name"),
        other_key: key.to_string(),
        other_peers: Vec::new(),
        other_postgres: remote(),
        other_networks: Vec::new(),
        other_cas: Vec::new(),
        tracking: None,
    }
}

fn authority(id: u8) -> Authority {
    Authority {
        id: id.to_string(),
        certificate: String::new(),
        expires_unix_ms: 0,
        encrypted_keys: BTreeMap::new(),
    }
}

pub fn recovery(epoch: Epoch) -> QuorumRecovery {
    QuorumRecovery {
        generation: RaftGeneration(1),
        lost: BTreeSet::new(),
        epoch,
        archived: None,
        is_lossless: true,
    }
}

/// An idle, paired site with every feature enabled. `c` is in no quorum, so it can be removed.
pub fn active() -> ClusterState {
    let mut state = serving();
    state.live_quorums[0].set = set(&["b"]);
    state.site.pairing = Some(pairing(0));
    state.security.tls.mode = TlsMode::Prefer;
    state.security.tls.signing = Some(authority(0));
    let daily: Recurrence = "0 3 * * *".parse().expect("a schedule");
    state.settings.backup_schedule = daily.clone();
    state.settings.recovery.verify_schedule = daily.clone();
    state.settings.recovery.prune_schedule = daily;
    state
}

pub fn passive() -> ClusterState {
    let mut state = active();
    revoke(&mut state);
    state.settings.standby_cluster = Some(remote());
    state.standby_leader = Some(name("a"));
    state
}

/// The command for `start`, with an id made from `number`. `None` if it has no command of its own.
pub fn command(start: Start, number: u8) -> Option<Command> {
    let (id, by) = (RequestId(number.to_string()), "test".to_owned());
    let (member, peer) = (name("c"), format!("host:{number}"));
    let ask = |kind| Command::Ask {
        id: id.clone(),
        kind,
        by: by.clone(),
    };
    let job = |what| Command::BeginBackup {
        what,
        due_unix_ms: number.into(),
        backup_member: name("b"),
        daemon_start: String::new(),
    };
    let drill = |kind, fault| {
        Command::Drill(Box::new(DrillCommand::Begin {
            request: DrillRequest {
                kind,
                fault,
                accepts_data_loss: false,
                by: by.clone(),
                reason: String::new(),
                due_unix_ms: None,
            },
            runner: DrillRunner {
                member: name("a"),
                daemon_start: String::new(),
            },
            epoch: Epoch(1),
        }))
    };
    Some(match start {
        Start::Repair | Start::QuorumRecovery => return None,
        Start::Switchover => ask(RequestKind::Switchover { to: None }),
        Start::Failover => ask(RequestKind::Failover { to: member }),
        Start::Restart => ask(RequestKind::Restart { member }),
        Start::RollingRestart => ask(RequestKind::RestartPending),
        Start::Reload => ask(RequestKind::Reload { member }),
        Start::Reinit => ask(RequestKind::Reinit {
            member,
            from_backup: false,
            from_primary: false,
            force: false,
        }),
        Start::Restore => Command::BeginRestore {
            id,
            spec: Box::new(RestoreSpec {
                target: RestoreTarget::Latest,
                backup: None,
                member: name("b"),
                by,
            }),
        },
        Start::Snapshot => Command::BeginSnapshot {
            id: SnapshotId::from_random(number.into()),
            spec: SnapshotSpec {
                backup_member: member,
                recipients: Vec::new(),
                by,
            },
        },
        Start::Backup => job(RunKind::Backup),
        Start::Verify => job(RunKind::Verify),
        Start::Prune => job(RunKind::Prune),
        Start::FailoverDrill => drill(DrillKind::Failover, Some(DrillFault::KillPostgres)),
        Start::RestoreDrill => drill(DrillKind::Restore, None),
        Start::SiteDrill => drill(DrillKind::Site, None),
        Start::Demotion => site(SiteCommand::BeginDemotion {
            id,
            to: remote(),
            is_switchover: true,
            by,
        }),
        Start::ForcedDemotion => site(SiteCommand::ForceDemotion { to: remote(), by }),
        Start::Promotion => site(SiteCommand::Promote {
            id,
            required: None,
            by,
        }),
        Start::Handoff => site(SiteCommand::Resolve {
            id,
            promotes: false,
            by,
            confirmation: Confirmation {
                members: set(&["a", "b"]),
                end: WalEnd {
                    timeline: TimelineId(2),
                    lsn: Lsn(number.into()),
                },
                last_commit_unix_ms: None,
            },
        }),
        Start::Pairing => site(SiteCommand::Pair {
            pairing: pairing(number),
            term: SiteTerm::default(),
            highest_timeline: TimelineId(2),
            by,
        }),
        Start::Stop => Command::Shutdown(ShutdownCommand::Stop { by }),
        Start::Unpairing => site(SiteCommand::Unpair { by }),
        Start::CaRotation => SecurityCommand::Tls(TlsCommand::TrustNext {
            authority: authority(number),
            by,
        })
        .into(),
        Start::MemberAddition => Command::AddMember {
            member: name(&format!("d{number}")),
            kind: MemberKind::Database,
            peer,
            by,
        },
        Start::MemberRemoval => Command::RemoveMember {
            member,
            force: true,
            by,
        },
        Start::MemberReplacement => Command::ReplaceMember { member, peer, by },
        Start::Maintenance => Command::BeginMaintenance(Box::new(MaintenanceSpec {
            member,
            until_unix_ms: number.into(),
            until: String::new(),
            force: true,
            by,
        })),
        Start::Upgrade => UpgradeCommand::Begin(UpgradeSpec {
            can_redo: true,
            from: 17,
            to: 18,
            epoch: Epoch(1),
            source: name("a"),
            keeper: member,
            relinked: [name("b")].into(),
            by,
        })
        .of(&id),
        Start::Schedule => Command::Schedule(Box::new(ScheduleSpec {
            id,
            work: ScheduledAction::Switchover {
                from: None,
                to: Some(member),
            },
            due: DueTime {
                unix_ms: 1,
                text: "noon".to_owned(),
            },
            replaces: true,
            by,
        })),
    })
}

fn started(mut state: ClusterState, start: Start) -> ClusterState {
    run(&mut state, command(start, OPEN).expect("a command")).expect("it starts");
    state
}

/// `idle` with only this operation added. The primary and the site's role stay as they are, so that
/// the operation is the only possible cause of a new refusal.
pub fn with_open(idle: &ClusterState, kind: Kind) -> ClusterState {
    let mut state = idle.clone();
    let after = |start| started(active(), start);
    match kind {
        Kind::Switchover => state.requests = after(Start::Switchover).requests,
        Kind::Failover => state.requests = after(Start::Failover).requests,
        Kind::Restart => state.requests = after(Start::Restart).requests,
        Kind::RollingRestart => state.requests = after(Start::RollingRestart).requests,
        Kind::Reload => state.requests = after(Start::Reload).requests,
        Kind::Reinit => state.requests = after(Start::Reinit).requests,
        Kind::Restore(phase) => {
            let restored = restore(phase);
            (state.restore, state.lineage) = (restored.restore, restored.lineage);
        }
        Kind::Upgrade(phase) => {
            state.upgrades = after(Start::Upgrade).upgrades;
            state.upgrades.latest.as_mut().expect("an upgrade").stage = match phase {
                UpgradePhase::Converting => UpgradeStage::Stopping,
                UpgradePhase::Switching => UpgradeStage::Starting,
                UpgradePhase::Unconfirmed => UpgradeStage::Unconfirmed,
            };
        }
        Kind::Snapshot => state.snapshots = after(Start::Snapshot).snapshots,
        Kind::Backup => state.backup_runs = after(Start::Backup).backup_runs,
        Kind::Verify => state.backup_runs = after(Start::Verify).backup_runs,
        Kind::Scrub => unreachable!("only members report a scrub"),
        Kind::Prune => state.backup_runs = after(Start::Prune).backup_runs,
        Kind::Drill => state.drills = after(Start::FailoverDrill).drills,
        Kind::Demotion => state.site = after(Start::Demotion).site,
        Kind::Promotion => state.site = started(passive(), Start::Promotion).site,
        Kind::Handoff(phase) => {
            state.site = started(passive(), Start::Handoff).site;
            let handoff = state.site.handoff.as_mut().expect("a handoff");
            let done = StepState::Done {
                at_unix_ms: 0,
                detail: String::new(),
                test_restore: None,
            };
            match phase {
                HandoffPhase::Unconfirmed => {
                    (handoff.confirmation, handoff.steps) = Default::default()
                }
                HandoffPhase::Confirmed => {}
                HandoffPhase::Promoted => handoff.steps.extend(
                    [HandoffStep::Resolution, HandoffStep::Promotion]
                        .map(|step| (step, done.clone())),
                ),
            }
        }
        Kind::QuorumRecovery => state.quorum_recovery = Some(recovery(Epoch(1))),
        Kind::CaRotation => state = started(state, Start::CaRotation),
        Kind::MemberJoin => state = started(state, Start::MemberAddition),
        Kind::Pause => {
            run(&mut state, Command::Pause { by: String::new() }).expect("it pauses");
        }
        Kind::Stop => state.shutdown = after(Start::Stop).shutdown,
        Kind::Maintenance => state = started(state, Start::Maintenance),
        Kind::Schedule => state = started(state, Start::Schedule),
    }
    state
}

fn restore(phase: RestorePhase) -> ClusterState {
    let mut state = started(active(), Start::Restore);
    revoke(&mut state);
    let id = || RequestId(OPEN.to_string());
    let copy = RestoredCopy {
        incarnation: Incarnation(2),
        timeline: TimelineId(2),
        end: Lsn(200),
        backup: String::new(),
        newest_commit_unix_ms: None,
    };
    let steps = [
        Command::RestoreCopied {
            id: id(),
            member: name("b"),
            copy: Box::new(copy),
        },
        Command::BeginGeneration { restore: id() },
        Command::UndoRestore {
            id: id(),
            by: String::new(),
        },
        Command::BeginGeneration { restore: id() },
    ];
    let count = match phase {
        RestorePhase::Copying => 0,
        RestorePhase::Stopping => 1,
        RestorePhase::Promoting | RestorePhase::Unconfirmed => 2,
        RestorePhase::Undoing => 3,
        RestorePhase::Reverting => 4,
    };
    for step in steps.into_iter().take(count) {
        run(&mut state, step).expect("the restore advances");
    }
    if phase == RestorePhase::Unconfirmed {
        state.lineage.as_mut().expect("a new generation").copy = None;
    }
    state
}
