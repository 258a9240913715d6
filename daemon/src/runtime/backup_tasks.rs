//! Starts the tasks for archiving, backups, handoffs and drills.

use std::sync::Arc;

use super::from_config::backup_programs;
use super::subsystems::Subsystems;
use crate::backup::{self, snapshot};
use crate::fencing::lease::now;
use crate::ops::drills::runner::DrillTask;
use crate::ops::handle::ClusterHandle;
use crate::ops::handoff::runner::StepRunner;
use crate::sys::tasks::auxiliary;

impl Subsystems<'_> {
    /// Starts the epoch check for an external `archive_command`, if there is one.
    pub(super) fn start_archive_check(&self) {
        if self.config.has_external_archiver {
            self.io_runtime.spawn(auxiliary(
                "archive check",
                (
                    crate::config::archiving::epoch_socket(&self.config.state_dir),
                    self.durable.clone(),
                    self.status.subscribe(),
                ),
                |(socket, durable, status)| {
                    backup::archiving::external::check_epochs(socket, durable, status)
                },
            ));
        }
    }

    /// Starts verification, auditing, mirroring, restores, the catalog and scheduled backups.
    pub(super) fn start_backups(&self, backups: backup::Backups) {
        self.findings.watch_jobs(backups.jobs.subscribe());
        self.findings
            .watch_backup_progress(backups.progress.subscribe());
        self.findings
            .watch_backup_failure(backups.failure.subscribe());
        let (Some(programs), Some(config)) = (backup_programs(self.config), &self.config.backup)
        else {
            return;
        };
        backups.runtime.spawn(auxiliary(
            "repository check",
            (Arc::clone(&backups.verifier), Arc::clone(&self.findings)),
            |(it, findings)| it.monitor(findings),
        ));
        if !config.audit_interval.is_zero() {
            let auditor = backup::Auditor {
                me: self.config.name.clone(),
                cli: programs.clone(),
                status: self.status.subscribe(),
                clock: now,
                verifier: Arc::clone(&backups.verifier),
                config: config.clone(),
                result: self.audited.clone(),
                catalog_updates: Arc::clone(&backups.catalog_updates),
            };
            backups.runtime.spawn(auxiliary(
                "archive audit",
                (auditor, self.shutdown.clone()),
                |(it, stop)| it.run(stop),
            ));
        }
        if !config.copies.is_empty() {
            let mirror = backup::MirrorTask {
                me: self.config.name.clone(),
                cli: programs.clone(),
                copies: config.copies.clone(),
                status: self.status.subscribe(),
                clock: now,
                jobs: self.findings.job_store.clone(),
            };
            backups.runtime.spawn(auxiliary(
                "mirrors",
                (mirror, self.shutdown.clone()),
                |(it, stop)| it.run(stop),
            ));
        }
        if let Some(planner) = self.planner.clone() {
            let restores = backup::RestoreRunner {
                me: self.config.name.clone(),
                planner,
                is_current: self.is_current.subscribe(),
                propose: self.proposer(),
                progress: self.restoring.clone(),
            };
            backups.runtime.spawn(auxiliary(
                "restores",
                (restores, self.shutdown.clone()),
                |(it, stop)| it.run(stop),
            ));
        }
        let catalog = backup::CatalogUpdater {
            verifier: Arc::clone(&backups.verifier),
            updates: Arc::clone(&backups.catalog_updates),
            status: self.status.subscribe(),
            propose: self.proposer(),
        };
        backups.runtime.spawn(auxiliary(
            "backup catalog",
            (catalog, self.shutdown.clone()),
            |(it, stop)| it.run(stop),
        ));
        let schedules = backup::ScheduleRunner {
            me: self.config.name.clone(),
            daemon_start: self.daemon_start.clone(),
            predecessors: backup::ScheduleRunner::predecessors(
                &self.config.state_dir,
                &self.daemon_start,
            ),
            cli: programs,
            backups,
            status: self.status.subscribe(),
            is_current: self.is_current.subscribe(),
            propose: self.proposer(),
        };
        schedules.start(self.shutdown.clone());
    }

    /// Starts the tasks that run the steps of a handoff on the primary.
    pub(super) fn start_handoff_steps(&self, backups: Option<backup::Backups>) {
        let protector = backups.zip(backup_programs(self.config));
        let runner = StepRunner {
            cluster: ClusterHandle::new(self.status.subscribe(), self.proposer()),
            lease: Arc::new(self.lease.clone()),
            callbacks: self.callbacks.clone(),
            protector: protector.map(|(backups, cli)| backup::Protector { backups, cli }),
        };
        runner.start(self.io_runtime, &self.shutdown);
    }

    /// Starts the task that runs the drills assigned to this member.
    pub(super) fn start_drills(&self) {
        let Some((postgres, _, _)) = &self.server else {
            return;
        };
        let task = DrillTask {
            cluster: ClusterHandle::new(self.status.subscribe(), self.proposer()),
            daemon_start: self.daemon_start.clone(),
            postgres: postgres.clone(),
            lease: self.lease.clone(),
            copies: backup::CopyDrills {
                postgres: postgres.clone(),
                binary: self.config.backup_binary.clone(),
                repository: backup_programs(self.config),
                status: self.status.subscribe(),
                clock: now,
            },
        };
        self.io_runtime.spawn(auxiliary(
            "drills",
            (task, self.shutdown.clone()),
            |(it, stop)| it.run(stop),
        ));
    }

    /// Returns what the snapshot task needs.
    pub(super) fn snapshot_context(
        &self,
        backup_lock: Arc<tokio::sync::Mutex<()>>,
    ) -> snapshot::SnapshotContext {
        snapshot::SnapshotContext {
            me: self.config.name.clone(),
            postgres: self
                .server
                .as_ref()
                .map(|(postgres, _, _)| postgres.clone()),
            directory: snapshot::directory(&self.config.state_dir),
            repository: self
                .config
                .backup
                .as_ref()
                .map(|backup| backup.repository.clone()),
            status: self.status.subscribe(),
            is_current: self.is_current.subscribe(),
            propose: self.proposer(),
            backup_lock,
        }
    }
}
