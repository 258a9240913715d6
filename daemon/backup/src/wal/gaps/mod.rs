//! Audits the WAL archive for gaps and determines the point-in-time recovery range. It reads only
//! listings, manifests, history files and a segment header, so it is cheap to run often.
//!
//! Segments are uploaded concurrently, so the newest few may appear in any order. A missing segment
//! is a gap only if its upload should have finished. WAL that another site wrote while this one was
//! passive is not a gap either, although it limits the recovery range.

use std::collections::{BTreeMap, BTreeSet};

use cluster_core::{CataloguedBackup, Lsn, TimelineId};
use serde::{Deserialize, Serialize};

use crate::format::lineage;
use crate::format::lineage::SegmentSize;
use crate::format::manifest::Manifest;
use crate::format::names;
use crate::format::names::WalName;
use crate::storage::damage::DamageLog;
use crate::storage::usability::{Conditions, Evidence, survey};
use crate::storage::{chain, holds, pipeline};
use crate::wal::archive;
use crate::wal::archive::{Archive, IN_FLIGHT};
use crate::wal::continuity;
use crate::wal::continuity::ContinuityQuery;
use crate::{Error, Repository};

/// The number of missing segments that are reported by name.
const MAX_NAMES: usize = 10;
/// The number of missing segments that are looked up individually, as recovery would. A listing
/// rarely omits an object, and the start of a long gap is enough.
const MAX_RECHECKS: usize = 100;
/// A concurrent prune removes WAL along with its backups, in which case the audit is repeated.
const MAX_ATTEMPTS: usize = 3;

/// The result of an audit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditReport {
    /// The number of backups.
    pub backups: usize,
    /// The number of needed segments that are present.
    pub segments: usize,
    /// The start of the recovery range. `None` if there is no backup after the last gap.
    pub first: Option<EarliestTarget>,
    /// The end of the recovery range.
    pub last: Option<Lsn>,
    /// The number of missing segments.
    pub missing: usize,
    /// The names of the first missing segments.
    pub names: Vec<String>,
    /// Problems other than gaps.
    pub problems: Vec<String>,
    /// The first files that do not belong in the repository. They are ignored.
    #[serde(default)]
    pub stray: Vec<String>,
    /// Damaged segments, and unusable backups that a later one has replaced. Other unusable backups
    /// are `problems`.
    #[serde(default)]
    pub damaged: Vec<String>,
    /// Set if the newest usable backup is marked.
    #[serde(default)]
    pub marked: Option<String>,
    /// The catalog entries of the usable backups, oldest first.
    #[serde(default)]
    pub catalogue: Vec<CataloguedBackup>,
}

/// The earliest recovery target.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EarliestTarget {
    /// The backup ID.
    pub backup: String,
    /// The end time of the backup, in Unix milliseconds.
    pub at_unix_ms: i64,
    /// The LSN at which the backup becomes consistent.
    pub lsn: Lsn,
}

impl AuditReport {
    /// Whether the audit found no gap and no other problem.
    pub fn is_good(&self) -> bool {
        self.missing == 0 && self.problems.is_empty() && self.damaged.is_empty()
    }

    fn add_conditions(&mut self, backups: &[Manifest], conditions: &Conditions) {
        // An ID gives the second in which a backup began, also if its manifest is unreadable.
        let mut by_time = Vec::from_iter(conditions);
        by_time.sort_by_key(|&(id, _)| {
            (
                id.split('-').next(),
                backups.iter().position(|backup| backup.id == *id),
            )
        });
        let mut is_replaced = false;
        for (id, condition) in by_time.into_iter().rev() {
            match (condition.is_usable(), is_replaced) {
                (false, false) => self
                    .problems
                    .push(format!("{} (take a new backup)", condition.describe(id))),
                (false, true) => self.damaged.push(condition.describe(id)),
                (true, false) if !condition.is_clean() => {
                    self.marked = Some(condition.describe(id))
                }
                (true, _) => {}
            }
            is_replaced |= condition.is_usable();
        }
    }
}

/// The backups and WAL of one database.
#[derive(Clone, Debug, Default)]
pub struct RepositoryContents {
    /// Complete backups.
    pub backups: Vec<Manifest>,
    /// What is known against them.
    pub evidence: Evidence,
    /// The backups that are kept without their later WAL, because of a pin or for an incremental
    /// backup.
    pub pinned: BTreeSet<String>,
    /// The WAL archive.
    pub archive: Archive,
    /// The WAL segment size. `None` if there are no segments.
    pub size: Option<SegmentSize>,
}

/// Audits the archive. `archived` is the newest file that was reported to the server as archived.
///
/// # Errors
/// Fails on a store error, an unreadable pin, or if the backups change during every
/// attempt.
pub async fn audit_archive(
    repository: &Repository,
    database: u64,
    archived: Option<&WalName>,
) -> Result<AuditReport, Error> {
    for _ in 0..MAX_ATTEMPTS {
        // List backups before WAL, the order in which pruning deletes them.
        let listed = survey(repository, Some(database)).await?;
        let catalogue = listed.usable().map(Manifest::entry).collect();
        let pins = holds::pins(repository, database).await?;
        let archive = Archive::read(repository, database).await?;
        let mut contents = RepositoryContents {
            backups: listed.backups,
            evidence: listed.evidence,
            pinned: pins.into_iter().map(|pin| pin.backup).collect(),
            size: archive.segment_size(repository).await?,
            archive,
        };
        contents
            .archive
            .ignore_orphans(&contents.backups, contents.size);
        exempt_pruned_bases(repository, &mut contents).await?;
        // Without the server's progress, only waiting distinguishes a gap from a running upload.
        let newest = contents.archive.segments().next_back().cloned();
        if archived.is_none() {
            let (_, missing) = evaluate(&contents, newest.as_ref());
            contents
                .archive
                .await_uploads(repository, database, &missing)
                .await?;
        }
        let archived = archived.or(newest.as_ref());
        let (mut found, missing) = evaluate(&contents, archived);
        recheck_missing(repository, database, &missing, &mut contents.archive).await?;
        let damaged = Box::pin(remove_damaged(repository, database, &mut contents.archive)).await?;
        if !missing.is_empty() || !damaged.is_empty() {
            (found, _) = evaluate(&contents, archived);
        }
        let describe = |name: &WalName| {
            format!(
                "segment {} is damaged, and counts as missing",
                name.as_str()
            )
        };
        found.damaged.extend(damaged.iter().map(describe));
        let is_settled = found.is_good()
            || ids(&survey(repository, Some(database)).await?.backups) == ids(&contents.backups);
        if is_settled {
            found.catalogue = catalogue;
            let files = repository
                .list_all(&database.to_string())
                .await?
                .into_iter();
            found.stray = files
                .filter(|name| names::is_stray(name))
                .take(MAX_NAMES)
                .collect();
            return Ok(found);
        }
    }
    Err(Error::Refused(
        "could not audit the WAL archive: backups were pruned during every attempt".to_owned(),
    ))
}

/// Takes the segments with a record of damage out of the listing, unless they have been put back.
async fn remove_damaged(
    repository: &Repository,
    database: u64,
    archive: &mut Archive,
) -> Result<Vec<WalName>, Error> {
    let (log, mut damaged) = (DamageLog::of(repository, database), Vec::new());
    for record in log.standing().await? {
        let name = WalName::parse(&record.backup).ok();
        let Some(name) = name.filter(|name| archive.objects.contains_key(name)) else {
            continue;
        };
        // Audits are frequent, so each reads at most one damaged segment.
        let mut is_intact = damaged.is_empty();
        for object in &archive.objects[&name] {
            let read =
                pipeline::read_object(repository, object, names::hash_of(object), |_| Ok(()));
            is_intact = is_intact && read.await.is_ok();
        }
        if is_intact {
            // With read-only credentials, the next audit reads it again.
            let _ = log.clear(&record).await;
        } else {
            archive.objects.remove(&name);
            damaged.push(name);
        }
    }
    Ok(damaged)
}

/// Retention keeps the ancestors of a backup, but not the WAL between them.
async fn exempt_pruned_bases(
    repository: &Repository,
    contents: &mut RepositoryContents,
) -> Result<(), Error> {
    let needed: BTreeSet<&String> = contents
        .backups
        .iter()
        .flat_map(Manifest::builds_on)
        .collect();
    let bases: Vec<&Manifest> = contents
        .backups
        .iter()
        .filter(|backup| needed.contains(&backup.id))
        .collect();
    let oldest = bases.iter().min_by_key(|backup| backup.began_unix_ms);
    let (Some(oldest), Some(size)) = (oldest, contents.size) else {
        return Ok(());
    };
    let pruned = archive::pruned_since(repository, oldest).await?;
    for backup in bases {
        let query = ContinuityQuery {
            backup,
            until: None,
            archived: None,
            size,
        };
        let missing = continuity::trace(&contents.archive, query).missing;
        if missing.iter().any(|name| pruned.contains(name)) {
            contents.pinned.insert(backup.id.clone());
        }
    }
    Ok(())
}

fn ids(backups: &[Manifest]) -> BTreeSet<&str> {
    backups.iter().map(|backup| backup.id.as_str()).collect()
}

/// Looks up missing segments individually and adds those that exist.
async fn recheck_missing(
    repository: &Repository,
    database: u64,
    missing: &[WalName],
    archive: &mut Archive,
) -> Result<(), Error> {
    for name in missing.iter().take(MAX_RECHECKS) {
        let objects = repository.list(&name.folder(database)).await?;
        if !objects.is_empty() {
            archive.objects.insert(name.clone(), objects);
        }
    }
    Ok(())
}

/// Evaluates a listing, and returns the report and every missing segment.
pub fn evaluate(
    contents: &RepositoryContents,
    archived: Option<&WalName>,
) -> (AuditReport, Vec<WalName>) {
    let mut found = AuditReport {
        backups: contents.backups.len(),
        ..AuditReport::default()
    };
    let mut all_missing = BTreeSet::new();
    let conditions = contents.evidence.judge(&contents.backups);
    found.add_conditions(&contents.backups, &conditions);
    // Without segments, any size gives the same result.
    let size = contents.size.unwrap_or_default();
    let archived = archived.filter(|name| name.is_segment());
    let archived = archived.and_then(|name| size.segment(name));
    let main = contents.archive.newest_timeline(&contents.backups);
    if let Some(reported) = archived.filter(|reported| reported.timeline > main) {
        found.problems.push(format!(
            "the server is archiving timeline {}, but the archive has no files of that timeline",
            reported.timeline
        ));
    }
    // Progress on an abandoned timeline is irrelevant to the newest one.
    let path = lineage::path(&contents.archive.histories, main);
    let archived = archived.filter(|reported| {
        reported.timeline > main
            || lineage::timeline_of(&path, size, reported.number) == Some(reported.timeline)
    });
    let settled = settled(contents, size).max(archived.map(|reported| reported.number));
    let lines = bases_by_timeline(contents);
    if !contents.backups.is_empty() && !lines.contains_key(&main) {
        found
            .problems
            .push(format!("no backup leads to the newest timeline {main}"));
    }
    let backed_up = contents.backups.iter().map(|backup| backup.timeline);
    let own: Vec<TimelineId> = backed_up.chain([main]).collect();
    let is_expected = |name: &WalName| contents.archive.is_from_other_site(name, &own);
    for (timeline, bases) in lines {
        let to = archived
            .map(|reported| reported.number)
            .filter(|_| timeline == main);
        let trace = |backup: &Manifest| {
            let query = ContinuityQuery {
                backup,
                until: None,
                archived: to,
                size,
            };
            continuity::trace(&contents.archive, query)
        };
        let Some(oldest) = bases.first() else {
            continue;
        };
        let continuity = trace(oldest);
        found.segments += continuity.segments.len();
        for problem in continuity.problems {
            if !found.problems.contains(&problem) {
                found.problems.push(problem);
            }
        }
        let number = |name: &WalName| size.segment(name).map(|segment| segment.number);
        let missing = continuity.missing.into_iter();
        let missing = missing.filter(|name| number(name) <= settled);
        let missing: Vec<WalName> = missing.collect();
        if timeline == main {
            let gap = missing.last().and_then(number);
            let after = bases
                .iter()
                .filter(|backup| conditions[&backup.id].is_usable());
            let first = after
                .filter(|backup| gap.is_none_or(|gap| size.number(backup.end) > gap))
                .min_by_key(|backup| backup.ended_unix_ms);
            if first.is_none() && missing.last().is_some_and(is_expected) {
                let text = "no backup leads to the end of the archive, which lacks the WAL from \
                            the time when this site was passive (take a new backup)";
                found.problems.push(text.to_owned());
            }
            found.last = first.map(|backup| trace(backup).last);
            found.first = first.map(|backup| EarliestTarget {
                backup: backup.id.clone(),
                at_unix_ms: backup.ended_unix_ms,
                lsn: backup.end,
            });
        }
        all_missing.extend(missing.into_iter().filter(|name| !is_expected(name)));
    }
    let all_missing: Vec<WalName> = all_missing.into_iter().collect();
    found.missing = all_missing.len();
    let named = all_missing.iter().take(MAX_NAMES);
    found.names = named.map(|name| name.as_str().to_owned()).collect();
    (found, all_missing)
}

/// The highest segment number whose upload must have finished, judging by the newest archived
/// segment.
fn settled(contents: &RepositoryContents, size: SegmentSize) -> Option<u64> {
    let newest = contents
        .archive
        .segments()
        .filter_map(|name| size.segment(name))
        .map(|segment| segment.number);
    newest.max()?.checked_sub(IN_FLIGHT)
}

/// The backups that are bases for recovery, grouped by the newest timeline they reach. In each
/// group, the one that needs the most WAL comes first.
fn bases_by_timeline(contents: &RepositoryContents) -> BTreeMap<TimelineId, Vec<&Manifest>> {
    let newest = contents
        .backups
        .iter()
        .max_by_key(|backup| backup.ended_unix_ms);
    let mut found: BTreeMap<TimelineId, Vec<&Manifest>> = BTreeMap::new();
    for backup in &contents.backups {
        let is_newest = newest.is_some_and(|newest| newest.id == backup.id);
        let is_complete = chain::resolve(&contents.backups, backup).is_ok();
        if contents.pinned.contains(&backup.id) && !is_newest || !is_complete {
            continue;
        }
        let histories = &contents.archive.histories;
        let line = lineage::newest(histories, backup.timeline, backup.end);
        found.entry(line).or_default().push(backup);
    }
    for bases in found.values_mut() {
        bases.sort_by_key(|backup| backup.needs_archive_from());
    }
    found
}

#[cfg(test)]
mod tests;
