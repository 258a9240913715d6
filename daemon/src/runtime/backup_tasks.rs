//! Starts the tasks for archiving, backups, handoffs and drills.

use std::sync::Arc;

use super::from_config::backup_programs;
use super::subsystems::Subsystems;
use crate::api::handle::ClusterHandle;
use crate::features::backups::archiving::external;
use crate::features::backups::jobs::{auditor, base_backup, catalog, mirror, schedule_runner};
use crate::features::drills::copies;
use crate::features::drills::ops::runner::DrillTask;
use crate::features::restore::runner;
use crate::features::sites::handoff::runner::StepRunner;
use crate::features::sites::protection;
use crate::features::snapshots;
use crate::fencing::host_clock::now;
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
                |(socket, durable, status)| external::check_epochs(socket, durable, status),
            ));
        }
    }

    /// Starts verification, auditing, mirroring, restores, the catalog and scheduled backups.
    pub(super) fn start_backups(&self, backups: base_backup::Backups) {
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
            let auditor = auditor::Auditor {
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
            let mirror = mirror::MirrorTask {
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
            let restores = runner::RestoreRunner {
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
        let catalog = catalog::CatalogUpdater {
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
        let schedules = schedule_runner::ScheduleRunner {
            me: self.config.name.clone(),
            daemon_start: self.daemon_start.clone(),
            predecessors: schedule_runner::ScheduleRunner::predecessors(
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
    pub(super) fn start_handoff_steps(&self, backups: Option<base_backup::Backups>) {
        let protector = backups.zip(backup_programs(self.config));
        let runner = StepRunner {
            cluster: ClusterHandle::new(self.status.subscribe(), self.proposer()),
            lease: Arc::new(self.lease.clone()),
            callbacks: self.callbacks.clone(),
            protector: protector.map(|(backups, cli)| protection::Protector { backups, cli }),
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
            copies: copies::CopyDrills {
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
    ) -> snapshots::tasks::SnapshotContext {
        snapshots::tasks::SnapshotContext {
            me: self.config.name.clone(),
            postgres: self
                .server
                .as_ref()
                .map(|(postgres, _, _)| postgres.clone()),
            directory: snapshots::tasks::directory(&self.config.state_dir),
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
