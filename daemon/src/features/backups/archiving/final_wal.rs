//! Archives the last WAL of a primary that an in-place restore or a major upgrade has stopped.
//!
//! After a failover the next primary archives it. A restored or upgraded primary does not have it.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use cluster_backup::format::lineage::SegmentSize;
use cluster_backup::format::names::WalName;
use cluster_backup::storage::succession::{self, FinalWal};
use cluster_backup::wal;
use cluster_backup::wal::archive::SegmentHeader;
use cluster_backup::wal::partial;
use cluster_backup::wal::wal_reader::{Segments, end_of_wal};
use cluster_core::cluster::view::DurableState;
use cluster_core::features::upgrade::state::UpgradeStage;
use cluster_core::{ClusterState, Epoch, Lsn, PostgresStatus, RequestId, RestoreStage, TimelineId};

use crate::features::backups::identity::RepositoryVerifier;
use crate::reconcile::durable::DurableRecord;
use crate::reconcile::local_status::LocalStatus;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Runs until it is dropped.
pub(crate) async fn run(verifier: Arc<RepositoryVerifier>, durable: DurableRecord) {
    let mut statuses = verifier.status.clone();
    let (mut done, mut failure) = (None, String::new());
    while statuses.changed().await.is_ok() {
        let status = Arc::clone(&statuses.borrow_and_update());
        let Some((id, epoch, directory)) = replaced_wal(&verifier, &status, durable.get()) else {
            continue;
        };
        let job = Some((id, directory.clone()));
        if done == job {
            continue;
        }
        match upload(&verifier, &status.state, epoch, &directory).await {
            Ok(()) => done = job,
            Err(error) => {
                let why = format!("{error:#}");
                if failure != why {
                    tracing::warn!(
                        why,
                        "could not archive the last WAL of the replaced data; retrying until the restore or upgrade is confirmed"
                    );
                }
                failure = why;
                tokio::time::sleep(RETRY_INTERVAL).await;
                statuses.mark_changed();
            }
        }
    }
}

/// The operation that has replaced this member's data, and the epoch and directory of the old WAL.
fn replaced_wal(
    verifier: &RepositoryVerifier,
    status: &LocalStatus,
    record: DurableState,
) -> Option<(RequestId, Epoch, PathBuf)> {
    let (state, postgres) = (&status.state, &verifier.postgres);
    let restore = state.restore.as_ref();
    let restore = restore.filter(|it| matches!(it.stage, RestoreStage::Turned { .. }));
    let upgrade = state.upgrade_in(UpgradeStage::Starting);
    let upgrade = upgrade.or(state.upgrade_in(UpgradeStage::Unconfirmed));
    let id = restore
        .map(|it| &it.id)
        .or(upgrade.map(|it| &it.id))?
        .clone();
    match record
        .previous_data
        .filter(|previous| previous.restore == id)
    {
        Some(previous) => {
            let directory = postgres.data().pre_restore_path().join("pg_wal");
            Some((id, previous.promoted, directory))
        }
        None if restore.is_none() || matches!(status.own.postgres, PostgresStatus::Primary(_)) => {
            None
        }
        // Start before the directory is moved, because `confirm` may follow the move immediately.
        None => Some((id, record.promoted, postgres.wal().path())),
    }
}

async fn upload(
    verifier: &RepositoryVerifier,
    state: &ClusterState,
    epoch: Epoch,
    directory: &Path,
) -> Result<()> {
    let (Some(entry), Some(database)) = (state.ledger.of_epoch(epoch), state.database_of(epoch))
    else {
        return Ok(());
    };
    let repository = verifier.repository().await?;
    if repository.stanza().is_some() {
        // pgBackRest cannot restore from part of a segment.
        return Ok(());
    }
    let (path, timeline) = (directory.to_owned(), entry.timeline);
    let pending = tokio::task::spawn_blocking(move || Pending::read(&path, timeline)).await??;
    for name in &pending.complete {
        wal::push(
            &repository,
            database,
            epoch,
            name,
            &directory.join(name.as_str()),
        )
        .await?;
    }
    if let Some((name, content)) = pending.open {
        let begin = SegmentHeader::parse(&content)
            .context("invalid WAL segment header")?
            .begin;
        let end = Lsn(begin + content.len() as u64);
        partial::push(&repository, database, epoch, (&name, 0), content).await?;
        tracing::info!(
            segment = name.as_str(),
            "archived the last WAL of the replaced data"
        );
        let mut switches = state.database_switches();
        if let Some(change) = switches.rfind(|it| it.epoch == epoch && it.from == database) {
            succession::record_final_wal(&repository, change, FinalWal { timeline, end }).await?;
        }
    }
    Ok(())
}

/// The WAL that a stopped primary had not archived.
#[derive(Default)]
struct Pending {
    complete: Vec<WalName>,
    /// The last segment, up to the end of its last record.
    open: Option<(WalName, Vec<u8>)>,
}

impl Pending {
    fn read(directory: &Path, timeline: TimelineId) -> Result<Pending> {
        let mut names = BTreeSet::new();
        for entry in fs::read_dir(directory)
            .with_context(|| format!("could not list {}", directory.display()))?
        {
            names.extend(WalName::parse(&entry?.file_name().to_string_lossy()));
        }
        let mut pending = Pending::default();
        if names
            .iter()
            .rfind(|name| name.is_segment())
            .map(WalName::timeline)
            != Some(timeline)
        {
            // This member has followed a later primary.
            return Ok(pending);
        }
        for name in names {
            let has_status = |status| {
                directory
                    .join(format!("archive_status/{}.{status}", name.as_str()))
                    .try_exists()
            };
            if has_status("ready")? {
                pending.complete.push(name);
            } else if name.is_segment()
                && name.timeline() == timeline
                && !has_status("done")?
                && let Some(content) = written_part(directory, &name, timeline)?
            {
                // The server may have stopped before it marked the previous segment as ready.
                let previous = pending.open.replace((name, content));
                pending.complete.extend(previous.map(|(name, _)| name));
            }
        }
        Ok(pending)
    }
}

/// `None` for a preallocated or recycled segment.
fn written_part(directory: &Path, name: &WalName, timeline: TimelineId) -> Result<Option<Vec<u8>>> {
    let mut file = File::open(directory.join(name.as_str()))?;
    let size = SegmentSize::new(file.metadata()?.len()).context("invalid WAL segment size")?;
    let begin = size.begin(
        size.segment(name)
            .context("invalid WAL segment name")?
            .number,
    );
    let mut content = vec![0; SegmentHeader::BYTES];
    file.read_exact(&mut content)?;
    if SegmentHeader::parse(&content).map(|header| Lsn(header.begin)) != Some(begin) {
        return Ok(None);
    }
    let segments = Segments {
        directory: directory.to_owned(),
        timeline,
        size: size.bytes(),
    };
    // Without a record of its own, it may still hold the end of the previous segment's last one.
    let length = end_of_wal(&segments, begin)?.map_or(size.bytes(), |end| end.0 - begin.0);
    file.take(length.saturating_sub(content.len() as u64))
        .read_to_end(&mut content)?;
    Ok(Some(content))
}
