//! Routine operations: maintenance, schedules, snapshots, backups and parameter changes. Their
//! decision rules must not interfere with failover.

use std::rc::Rc;

use cluster_core::base::check::CheckResult;
use cluster_core::base::finding::Code;
use cluster_core::features::planned_work::commands::{MaintenanceSpec, ScheduleSpec};
use cluster_core::features::planned_work::state::schedule::{
    Conditions, DueTime, Role, ScheduledAction,
};
use cluster_core::features::settings::pending::{
    ParameterRefusal, PendingRestart, RefusedParameter,
};
use cluster_core::features::snapshots::commands::SnapshotSpec;
use cluster_core::features::snapshots::state::{MemberPart, SnapshotFile};
use cluster_core::{
    BackupOutcome, CataloguedBackup, ClusterState, Command, Health, Lsn, MemberName,
    PostgresStatus, RequestKind, RequestOutcome, RunKind, SettingsChange, SnapshotId, TimelineId,
};

use crate::world::World;
use crate::world::leader::WALL_UNIX_MS;
use crate::world::network::{MS, Message, Micros, SECOND};

/// The parameter that the simulated operator changes. It requires a restart.
const PARAMETER: &str = "shared_buffers";

/// A value with which the server cannot start.
pub const INVALID_VALUE: &str = "bad";

/// A member's state for routine operations.
#[derive(Clone, Debug, Default)]
pub struct Operations {
    /// The value the server was started with, if not the default.
    parameter: Option<String>,
    /// The last start rejected the configured value.
    has_refused: bool,
    /// Number of commit waits cancelled by clients.
    cancelled_waits: u64,
    next: Micros,
}

impl Operations {
    /// Resets the counters, which do not survive a daemon restart.
    pub fn reset_counters(&mut self) {
        self.cancelled_waits = 0;
    }
}

/// Returns the simulated wall clock time `delay` from now, in Unix milliseconds.
fn wall_clock(now: Micros, delay: Micros) -> u64 {
    WALL_UNIX_MS + (now + delay) / MS
}

impl World {
    /// Puts a member into maintenance for the duration `lasts`.
    pub fn maintain(&mut self, node: usize, lasts: Micros) -> bool {
        self.coverage.count("fault", "maintenance");
        self.operator(Command::BeginMaintenance(Box::new(MaintenanceSpec {
            member: self.names[node].clone(),
            until_unix_ms: wall_clock(self.now, lasts),
            until: "soon".to_owned(),
            force: false,
            by: "operator".to_owned(),
        })))
    }

    /// Schedules an action to run after `delay`.
    pub fn schedule(&mut self, delay: Micros, work: ScheduledAction) -> bool {
        self.coverage.count("fault", "scheduled");
        let id = self.new_request();
        self.operator(Command::Schedule(Box::new(ScheduleSpec {
            id,
            work,
            due: DueTime {
                unix_ms: wall_clock(self.now, delay),
                text: format!("in {} s", delay / SECOND),
            },
            replaces: false,
            by: "operator".to_owned(),
        })))
    }

    /// Cancels the first scheduled action.
    pub fn unschedule(&mut self) -> bool {
        let mut slots = self.log.newest().schedules.iter();
        let Some(slot) = slots.next().map(|schedule| schedule.work.slot()) else {
            return false;
        };
        let by = "operator".to_owned();
        self.operator(Command::Unschedule { slot, by })
    }

    /// Returns a restart that is conditional on the server's role.
    pub fn restart_if(member: MemberName, is_primary: bool) -> ScheduledAction {
        let role = if is_primary {
            Role::Primary
        } else {
            Role::Replica
        };
        let conditions = Conditions {
            role: Some(role),
            ..Conditions::default()
        };
        ScheduledAction::Restart { member, conditions }
    }

    /// Requests a cluster snapshot from this member.
    pub fn take_snapshot(&mut self, node: usize) -> bool {
        self.coverage.count("fault", "snapshot");
        self.next_number += 1;
        let id = SnapshotId::from_random(u128::from(self.next_number));
        let backup_member = self.names[node].clone();
        let (recipients, by) = (Vec::new(), "operator".to_owned());
        let spec = SnapshotSpec {
            backup_member,
            recipients,
            by,
        };
        self.operator(Command::BeginSnapshot { id, spec })
    }

    /// Changes the parameter for all servers, effective at their next start.
    pub fn set_parameter(&mut self, value: &str) -> bool {
        self.coverage.count("fault", "parameter changed");
        let mut change = SettingsChange::default();
        let value = Some(value.to_owned());
        change.parameters.insert(PARAMETER.to_owned(), value);
        self.change_settings(change)
    }

    /// A client cancels a commit that is waiting for standbys.
    pub fn cancel_wait(&mut self, node: usize) -> bool {
        let host = &mut self.nodes[node];
        let is_waited = host.postgres.commits.is_some();
        host.operations.cancelled_waits += u64::from(is_waited);
        if is_waited {
            self.coverage.count("fault", "wait cancelled");
        }
        is_waited
    }

    /// Applies the configured value at server start, if it is valid.
    pub fn read_parameters(&mut self, node: usize) {
        let state = Rc::clone(self.state_of(node));
        let wanted = state.settings.parameters.get(PARAMETER);
        let operations = &mut self.nodes[node].operations;
        operations.has_refused = wanted.is_some_and(|value| value == INVALID_VALUE);
        if operations.has_refused {
            self.coverage.count("fault", "parameter refused");
        } else {
            operations.parameter = wanted.cloned();
        }
    }

    /// Adds the status of routine operations to a health report.
    pub fn add_health(&self, node: usize, postgres: &PostgresStatus, health: &mut Health) {
        if self.injected_drills.is_some() {
            (health.status.checks).insert(Code::StateVolume.name().to_owned(), CheckResult::Passed);
        }
        let started = match postgres {
            PostgresStatus::Standby(standby) => standby.started_unix_ms,
            PostgresStatus::Primary(primary) => primary.started_unix_ms,
            _ => return,
        };
        let operations = &self.nodes[node].operations;
        // Only one member has a repository, so at times no member can take a backup.
        health.backups.has_repository = self.has_backups && node == 1;
        health.replication.commits_watched = self.nodes[node].postgres.commits.is_some();
        health.replication.cancelled_waits = operations.cancelled_waits;
        let wanted = self.state_of(node).settings.parameters.get(PARAMETER);
        let mut pending = health.settings.pending_restart.take().unwrap_or_default();
        pending.of_unix_ms = started;
        if wanted != operations.parameter.as_ref() {
            let value = |text: Option<&String>| text.cloned().unwrap_or_default();
            pending.what.push(PendingRestart {
                name: PARAMETER.to_owned(),
                from: value(operations.parameter.as_ref()),
                to: value(wanted),
                is_held: false,
            });
            let is_invalid = wanted.is_some_and(|value| value == INVALID_VALUE);
            health.settings.refusal =
                (operations.has_refused && is_invalid).then(|| ParameterRefusal {
                    parameters: vec![RefusedParameter {
                        name: PARAMETER.to_owned(),
                        wanted: Some(INVALID_VALUE.to_owned()),
                        kept: operations.parameter.clone(),
                    }],
                    why: "invalid value".to_owned(),
                });
        }
        health.settings.pending_restart = Some(pending);
    }

    /// Advances the daemon's operations, once per second.
    pub fn advance_operations(&mut self, node: usize) {
        let host = &mut self.nodes[node];
        let Some(leader) = host
            .raft
            .leader
            .filter(|_| host.operations.next <= self.now)
        else {
            return;
        };
        host.operations.next = self.now + SECOND;
        let state = Rc::clone(self.state_of(node));
        let commands = [
            self.advance_backup(node, &state),
            self.update_catalog(node, &state),
            self.advance_snapshot(node, &state),
            self.advance_restore(node, &state),
            self.check_for_upgrade(node, &state),
        ];
        for command in commands.into_iter().flatten().map(Box::new) {
            self.send(node, leader, Message::Submit { command });
        }
    }

    fn advance_backup(&mut self, node: usize, state: &ClusterState) -> Option<Command> {
        let me = &self.names[node];
        let run = state.open_run(RunKind::Backup);
        let run = run.filter(|run| run.backup_member == *me)?;
        let is_interrupted = run.daemon_start != self.nodes[node].start.to_string();
        let outcome = if is_interrupted || self.random.chance(100) {
            BackupOutcome::Failed {
                why: "interrupted".to_owned(),
            }
        } else if self.random.chance(300) {
            BackupOutcome::Stored {
                id: format!("backup {}", run.index),
                bytes: 1,
            }
        } else {
            return None;
        };
        Some(Command::EndBackup {
            run: run.index,
            member: self.names[node].clone(),
            outcome,
        })
    }

    /// The member that took a backup adds it to the catalog.
    fn update_catalog(&self, node: usize, state: &ClusterState) -> Option<Command> {
        let run = state.stored_backup()?;
        let (_, outcome) = run.ended()?;
        let BackupOutcome::Stored { id, bytes } = outcome else {
            return None;
        };
        let is_known = state.catalogue.iter().any(|backup| backup.id == *id);
        let is_mine = run.backup_member == self.names[node];
        (is_mine && !is_known).then(|| Command::ReportBackups {
            stored: vec![CataloguedBackup {
                id: id.clone(),
                member: run.backup_member.clone(),
                epoch: run.epoch,
                timeline: TimelineId(1),
                end: Lsn::ZERO,
                began_unix_ms: 0,
                ended_unix_ms: i64::try_from(run.index).unwrap_or(0),
                bytes: *bytes,
                major: 15,
                kind: "full".to_owned(),
                builds_on: Vec::new(),
            }],
            gone: Vec::new(),
        })
    }

    fn advance_snapshot(&mut self, node: usize, state: &ClusterState) -> Option<Command> {
        let member = self.names[node].clone();
        let (id, snapshot) = state
            .snapshots
            .iter()
            .max_by_key(|(_, entry)| entry.index)?;
        let id = id.clone();
        let data = self.nodes[node].postgres.data.as_ref();
        if !snapshot.is_open() {
            let is_gone = snapshot.backup_member == member && snapshot.file().is_some();
            let why = "its file was removed".to_owned();
            return (is_gone && self.random.chance(50))
                .then_some(Command::LoseSnapshot { id, why });
        }
        if !snapshot.parts.contains_key(&member) {
            let part = MemberPart {
                node: self.nodes[node].id,
                kind: self.nodes[node].kind,
                incarnation: self.nodes[node].durable.incarnation,
                postgres: String::new(),
                timeline: data.map(|data| data.timeline()),
                lsn: data.map(|data| data.end),
                version: String::new(),
                server_version: None,
                addresses: Default::default(),
                repository: None,
            };
            let part = Box::new(part);
            return Some(Command::DescribeSnapshot { id, member, part });
        }
        let file = data.map(|data| SnapshotFile {
            bytes: 1,
            sha256: String::new(),
            timeline: data.timeline(),
            start: data.redo,
            end: data.end,
            major: 15,
        });
        let file = file.filter(|_| snapshot.backup_member == member)?;
        match self.random.below(10) {
            0..4 => Some(Command::CompleteSnapshot { id, member, file }),
            4 => {
                let why = "no disk space".to_owned();
                Some(Command::FailSnapshot { id, why })
            }
            _ => None,
        }
    }

    /// Cancels the remaining operations after the faults.
    pub fn end_operations(&mut self) {
        let state = Rc::clone(self.log.newest());
        self.unschedule();
        if let Some(member) = state.maintenance.keys().next().cloned() {
            let by = "operator".to_owned();
            self.operator(Command::EndMaintenance { member, by });
        }
        // A rolling restart waits for each member to stream again, which can take minutes.
        let open = state.open_requests();
        let roll = open
            .iter()
            .find(|request| request.kind == RequestKind::RestartPending);
        if let Some(id) = roll.map(|roll| roll.id.clone()) {
            let why = "cancelled by operator".to_owned();
            let outcome = RequestOutcome::Failed { why };
            self.operator(Command::End { id, outcome });
        }
    }
}
