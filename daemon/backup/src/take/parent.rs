//! Chooses what a backup builds on, a parent or an interrupted attempt.

use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use cluster_core::{CataloguedBackup, Lsn, TimelineId};
use cluster_host::clock::{millis, now_signed_ms};
use cluster_host::error_chain;

use super::messages::Request;
use super::policy::{self, RequestedBackupType};
use crate::blocks::{Capture, Destination};
use crate::format::manifest::BackupType;
use crate::retention::ABORTED_AFTER_MS;
use crate::storage::renewal::{HOUR_MS, Hold};
use crate::storage::{chain, damage, manifest, usability};
use crate::{Error, Extent, Manifest, Repository};

/// Ends well before pruning may remove an unfinished backup.
const RESUME_WINDOW: Duration = Duration::from_millis((ABORTED_AFTER_MS - HOUR_MS).unsigned_abs());

/// When the resumable backup that has its journal in `cache` last made progress, in Unix milliseconds.
pub fn interrupted_at(cache: &Path) -> Option<u64> {
    let mut paths = cluster_host::files::list(cache).ok()?.into_iter();
    let journal = paths.find(|path| path.extension() == Some("json".as_ref()))?;
    let changed = journal.metadata().ok()?.modified().ok()?;
    let at = millis(changed.duration_since(UNIX_EPOCH).ok()?);
    (changed.elapsed().unwrap_or_default() < RESUME_WINDOW).then_some(at)
}

/// Resumes or begins the backup. It is full, with the reason, if the parent cannot be used.
pub(super) async fn open(to: &Destination, request: &Request) -> Result<Capture, Error> {
    let usable = usable(to, request).await?;
    let known = usable.as_deref().unwrap_or_default();
    let entries = match &usable {
        Some(backups) => backups.iter().map(Manifest::entry).collect(),
        None => request.catalog.clone(),
    };
    let since = choose_chain(request, &entries);
    let full = |why: Option<String>| {
        let why = why.filter(|_| !since.is_empty());
        template(
            request,
            why.map_or(Extent::Full, |why| {
                Extent::FullBecause(why.replace('\n', " "))
            }),
        )
    };
    if let Some((mut unfinished, idle)) = to.interrupted() {
        // Pruning removes an unfinished backup that another has superseded.
        let is_newest = entries
            .iter()
            .all(|it| it.began_unix_ms < unfinished.began_unix_ms);
        let is_wanted = unfinished.builds_on() == since || unfinished.builds_on().is_empty();
        let is_same = (unfinished.database, unfinished.major) == (request.database, request.major);
        if request.may_resume && is_newest && is_wanted && is_same && idle < RESUME_WINDOW {
            unfinished.epoch = request.epoch;
            unfinished
                .findings
                .retain(|old| !request.findings.contains(old));
            unfinished.findings.extend_from_slice(&request.findings);
            match Capture::resume(to, unfinished.clone(), known).await {
                Err(error) if !error.is_outage() => {}
                resumed => return resumed,
            }
        }
        Hold::of_parent(&to.writer, &unfinished, ABORTED_AFTER_MS)
            .release()
            .await;
    }
    let mut why = request.full_because.clone();
    if why.is_none() && !since.is_empty() {
        match extend(to, request, since.clone(), known).await {
            Err(error) if !error.is_outage() => {
                damage::note(&to.writer, &error).await;
                why = Some(error_chain(&error));
            }
            begun => return begun,
        }
    }
    Capture::begin(to, full(why), &[]).await
}

async fn extend(
    to: &Destination,
    request: &Request,
    since: Vec<String>,
    known: &[Manifest],
) -> Result<Capture, Error> {
    let ancestors: Vec<_> = known
        .iter()
        .filter(|it| since.contains(&it.id))
        .cloned()
        .collect();
    chain::require_extensible(&to.reader, &to.writer, &ancestors).await?;
    let extent = Extent::Blocks {
        since,
        sizes: Default::default(),
    };
    Capture::begin(to, template(request, extent), known).await
}

/// Oldest first. `None` if they do not matter, or if the credentials are put-only.
async fn usable(to: &Destination, request: &Request) -> Result<Option<Vec<Manifest>>, Error> {
    let is_full = request.requested == RequestedBackupType::Full
        || request.requested == RequestedBackupType::Auto
            && !policy::uses_parents(&request.settings);
    if is_full {
        return Ok(None);
    }
    match usability::survey(&to.reader, Some(request.database)).await {
        Ok(survey) => Ok(Some(survey.usable().cloned().collect())),
        Err(error) if error.is_outage() => Err(error),
        Err(_) => Ok(None),
    }
}

/// From the full backup to the parent. Empty if a full backup is due.
fn choose_chain(request: &Request, usable: &[CataloguedBackup]) -> Vec<String> {
    let describe = |it: &CataloguedBackup| (BackupType::of_chain(&it.builds_on), it.began_unix_ms);
    let earlier: Vec<_> = usable.iter().map(describe).collect();
    let parent = match policy::choose(
        &request.settings,
        request.requested,
        &earlier,
        now_signed_ms(),
    ) {
        BackupType::Full => None,
        BackupType::Differential => usable.iter().rfind(|it| it.builds_on.is_empty()),
        BackupType::Incremental => usable.last(),
    };
    parent
        .into_iter()
        .flat_map(|it| it.builds_on.iter().chain([&it.id]))
        .cloned()
        .collect()
}

fn template(request: &Request, extent: Extent) -> Manifest {
    Manifest {
        format: 0,
        id: request.id.clone(),
        database: request.database,
        major: request.major,
        member: request.member.clone(),
        epoch: request.epoch,
        timeline: TimelineId::FIRST,
        start: Lsn::ZERO,
        end: Lsn::ZERO,
        began_unix_ms: now_signed_ms(),
        ended_unix_ms: 0,
        key: None,
        extent,
        files: Vec::new(),
        findings: request.findings.clone(),
        packed: None,
    }
}

/// Fails if the parent was pruned while `stored` was being taken. Put-only credentials cannot check.
pub(super) async fn require_present(reader: &Repository, stored: &Manifest) -> Result<(), Error> {
    let Some(parent) = stored.builds_on().last() else {
        return Ok(());
    };
    match manifest::read(reader, stored.database, parent).await {
        Ok(None) => Err(Error::Refused(chain::missing_ancestor(&stored.id, parent))),
        Err(error) if !error.is_denied() => Err(error),
        Ok(Some(_)) | Err(_) => Ok(()),
    }
}
