//! Encodes the status of backups, verifications and the WAL archive.

use cluster_core::features::backups::state::archive_report::ArchiveReport;
use cluster_core::{
    ArchiveAudit, BackupOutcome, BackupRun, CataloguedBackup, ClusterState, MemberName, RunKind,
    Verification,
};
use cluster_proto::v1;

/// Encodes an entry of the catalog.
pub fn backup(backup: &CataloguedBackup) -> v1::Backup {
    v1::Backup {
        id: backup.id.clone(),
        member: backup.member.to_string(),
        epoch: backup.epoch.0,
        timeline: backup.timeline.0,
        end: backup.end.to_string(),
        ended_unix_ms: backup.ended_unix_ms,
        began_unix_ms: backup.began_unix_ms,
        bytes: backup.bytes,
        major: backup.major,
        kind: backup.kind.clone(),
        builds_on: backup.builds_on.clone(),
        ..v1::Backup::default()
    }
}

/// Encodes the scheduled runs of one kind; `None` if there is no schedule and no past run.
pub fn scheduled_runs(state: &ClusterState, kind: RunKind) -> Option<v1::ScheduledBackups> {
    let schedule = kind.schedule(&state.settings);
    let newest = state.runs(kind).next_back();
    if schedule.is_off() && newest.is_none() {
        return None;
    }
    Some(v1::ScheduledBackups {
        schedule: schedule.to_string(),
        next_unix_ms: newest.and_then(|run| schedule.next(run.due_unix_ms)),
        newest: newest.map(backup_run),
        newest_stored: state.newest_success(kind).map(backup_run),
        runs: match kind {
            RunKind::Verify => state.runs(kind).map(backup_run).collect(),
            RunKind::Backup | RunKind::Prune => Vec::new(),
        },
    })
}

fn backup_run(run: &BackupRun) -> v1::BackupRun {
    let ended = run.ended();
    let outcome = ended.map(|(_, outcome)| outcome);
    let mut encoded = v1::BackupRun {
        due_unix_ms: run.due_unix_ms,
        attempt: run.attempt,
        member: run.backup_member.to_string(),
        began_unix_ms: run.began_unix_ms,
        ended_unix_ms: ended.map(|(at, _)| at),
        failure: outcome.and_then(BackupOutcome::failure).unwrap_or_default(),
        ..v1::BackupRun::default()
    };
    match outcome {
        Some(BackupOutcome::Stored { id, bytes }) => {
            encoded.id.clone_from(id);
            encoded.bytes = *bytes;
        }
        Some(BackupOutcome::Verified(result)) => encoded.verification = Some(verification(result)),
        Some(BackupOutcome::Pruned { what }) => encoded.pruned.clone_from(what),
        Some(BackupOutcome::Failed { .. }) | None => {}
    }
    encoded
}

fn verification(result: &Verification) -> v1::Verification {
    v1::Verification {
        verdict: result.verdict.as_str().to_owned(),
        level: result.level.as_str().to_owned(),
        backup: result.backup.clone().unwrap_or_default(),
        bytes: result.bytes,
        rto_ms: result.rto_ms,
        rpo_ms: result.rpo_ms,
        host: result.host.clone(),
        version: result.version.clone(),
        postgres: result.postgres.clone().unwrap_or_default(),
        by: result.by.clone(),
        problems: result.problems.clone(),
    }
}

/// Encodes the result of an archive audit.
pub fn audit((member, audit): (&MemberName, ArchiveAudit)) -> v1::ArchiveAudit {
    let encoded = v1::ArchiveAudit {
        member: member.to_string(),
        looked_unix_ms: audit.looked_unix_ms,
        failure: audit.failure.unwrap_or_default(),
        ..v1::ArchiveAudit::default()
    };
    let Some(result) = audit.found else {
        return encoded;
    };
    let (first_backup, first_unix_ms) = result.first.unzip();
    v1::ArchiveAudit {
        found_unix_ms: Some(result.at_unix_ms),
        backups: result.backups,
        segments: result.segments,
        first_backup: first_backup.unwrap_or_default(),
        first_unix_ms,
        missing: result.missing,
        missing_names: result.names,
        problems: result.problems,
        warnings: result.warnings,
        ..encoded
    }
}

/// Encodes the progress of WAL archiving.
pub fn archive(archive: &ArchiveReport) -> v1::Archive {
    let failure = archive.failure.as_ref();
    v1::Archive {
        newest: archive.newest.clone(),
        recoverable_unix_ms: archive.recoverable_unix_ms,
        waiting: archive.waiting,
        failure: failure
            .map(|failure| failure.why.clone())
            .unwrap_or_default(),
        failing_since_unix_ms: failure.map(|failure| failure.since_unix_ms),
    }
}
