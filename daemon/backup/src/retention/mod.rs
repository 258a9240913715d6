//! Decides which backups and WAL to keep. Performs no I/O: the time and the inventory are
//! arguments.
//!
//! Every recovery target in the retention window that was reachable before pruning stays reachable,
//! on every timeline that was in use during the window, and every kept backup keeps the WAL it
//! needs. If that cannot be established, nothing is deleted.
//!
//! Only a clean backup replaces a clean one: what is kept includes everything that would be kept if
//! the others did not exist.

mod inventory;
pub mod prune;
pub mod reply;

use std::collections::{BTreeMap, BTreeSet};

use cluster_core::{Lsn, TimelineId};
use serde::{Deserialize, Serialize};

use crate::format::lineage;
use crate::format::lineage::{Segment, SegmentSize, TimelineSpan};
use crate::format::manifest::Manifest;
use crate::format::names;
use crate::format::names::WalName;
use crate::storage::holds::Lease;
use crate::storage::usability::{Condition, Conditions};
use crate::wal::partial;
use inventory::aborted_backups;
pub use inventory::{ABORTED_AFTER_MS, IncompleteBackup, Inventory};

/// A retention policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    /// The point-in-time recovery window, in milliseconds.
    pub window_ms: i64,
    /// The number of backups leading to the newest timeline that are kept regardless of age. At
    /// least one is always kept.
    pub at_least: usize,
}

/// What to keep and what to delete.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// The backups to keep, each with all of its reasons.
    pub keep: BTreeMap<String, Vec<String>>,
    /// The backups to delete.
    pub backups: Vec<String>,
    /// The aborted backups to delete.
    pub aborted: Vec<String>,
    /// The objects of interrupted attempts to delete.
    pub leftovers: Vec<String>,
    /// The WAL files to delete.
    pub wal: Vec<WalName>,
    /// The partial WAL chunks to delete, because their segment is archived or no longer needed.
    pub partial_wal: Vec<String>,
    /// The data keys to delete, of backups deleted now or earlier.
    pub keys: Vec<String>,
    /// The number of WAL files to keep.
    pub wal_kept: usize,
}

impl Plan {
    /// Whether there is nothing to delete.
    pub fn is_empty(&self) -> bool {
        self.backups.is_empty()
            && self.aborted.is_empty()
            && self.leftovers.is_empty()
            && self.wal.is_empty()
            && self.partial_wal.is_empty()
            && self.keys.is_empty()
    }
}

/// The reason why pruning is unsafe.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("refusing to prune: {0}")]
pub struct Refused(pub String);

/// Applies a policy to an inventory.
///
/// # Errors
/// Returns [`Refused`] if the dependencies between backups and WAL cannot be determined.
pub fn plan(inventory: &Inventory, policy: Policy, now_unix_ms: i64) -> Result<Plan, Refused> {
    let conditions = inventory.evidence.judge(&inventory.backups);
    require_readable(inventory, &conditions, now_unix_ms)?;
    let since = now_unix_ms.saturating_sub(policy.window_ms);
    let mut plan = Plan {
        aborted: aborted_backups(inventory, &conditions, since, now_unix_ms),
        leftovers: inventory.leftovers.clone(),
        wal_kept: inventory.archive.objects.len(),
        ..Plan::default()
    };
    let mut leases = inventory.leases.iter();
    let is_held = !inventory.pins.is_empty() || leases.any(|it| it.expires_unix_ms > now_unix_ms);
    if inventory.is_obsolete && !is_held {
        plan.backups = inventory.backups.iter().map(|it| it.id.clone()).collect();
        plan.aborted = inventory
            .incomplete
            .iter()
            .map(|it| it.id.clone())
            .collect();
        plan.wal = inventory.archive.objects.keys().cloned().collect();
        plan.wal_kept = 0;
        plan.partial_wal.clone_from(&inventory.partial_wal);
        plan.keys = keys(inventory, &plan);
        return Ok(plan);
    }
    // Without a backup, it is unknown which WAL is needed.
    if inventory.backups.is_empty() {
        return Ok(plan);
    }
    let size = require_known(inventory)?;
    let timelines = Timelines::of(inventory, since);
    let keep = reasons(
        inventory,
        &conditions,
        policy,
        since,
        now_unix_ms,
        &timelines,
    )?;
    for backup in &inventory.backups {
        match keep.get(&backup.id) {
            Some(reason) => {
                let reason = reason.iter().map(|reason| reason.text.clone()).collect();
                plan.keep.insert(backup.id.clone(), reason);
            }
            None => plan.backups.push(backup.id.clone()),
        }
    }
    plan.keys = keys(inventory, &plan);
    let Some(size) = size else {
        return Ok(plan);
    };
    let mut needed = Vec::new();
    for backup in &inventory.backups {
        let Some(reason) = keep.get(&backup.id) else {
            continue;
        };
        let is_base = reason.iter().any(|reason| reason.is_base);
        needed.extend(timelines.needed_by(inventory, backup, size, is_base));
    }
    let is_kept = |name: &WalName| match size.segment(name) {
        Some(segment) => needed.iter().any(|range| range.contains(segment)),
        // History files are small, and record the ancestry of timelines.
        None => true,
    };
    let names = inventory.archive.objects.keys();
    plan.wal = names.filter(|name| !is_kept(name)).cloned().collect();
    plan.wal_kept -= plan.wal.len();
    let is_needed = |object: &&String| {
        let segment = partial::segment_of(object);
        segment.is_some_and(|segment| {
            is_kept(&segment) && !inventory.archive.objects.contains_key(&segment)
        })
    };
    let pieces = inventory
        .partial_wal
        .iter()
        .filter(|object| !is_needed(object));
    plan.partial_wal = pieces.cloned().collect();
    Ok(plan)
}

/// A reason to keep a backup. `is_base` means that recovery from it must be able to reach any later
/// target.
struct KeepReason {
    text: String,
    is_base: bool,
}

/// An inclusive range of segments on one timeline.
struct Range {
    timeline: TimelineId,
    from: u64,
    to: u64,
}

impl Range {
    fn contains(&self, segment: Segment) -> bool {
        self.timeline == segment.timeline && (self.from..=self.to).contains(&segment.number)
    }
}

/// The timelines that retention must preserve.
struct Timelines {
    /// The newest timeline.
    main: TimelineId,
    /// Those that may have been in use during the window, including the newest.
    in_use: BTreeSet<TimelineId>,
}

impl Timelines {
    fn of(inventory: &Inventory, since: i64) -> Timelines {
        let mut all = inventory.archive.timelines(&inventory.backups);
        let main = inventory.archive.newest_timeline(&inventory.backups);
        // Timeline IDs only increase, so a timeline had ended once a backup was taken on a higher
        // one.
        let had_ended = |timeline: TimelineId| {
            let mut backups = inventory.backups.iter();
            backups.any(|backup| backup.timeline > timeline && backup.began_unix_ms <= since)
        };
        all.retain(|timeline| !had_ended(*timeline));
        all.insert(main);
        Timelines { main, in_use: all }
    }

    /// The WAL that a backup needs. A base for recovery needs everything from its start, on every
    /// reachable timeline. Any other backup needs WAL up to its consistency point, plus one segment
    /// so that recovery sees the end.
    fn needed_by(
        &self,
        inventory: &Inventory,
        backup: &Manifest,
        size: SegmentSize,
        is_base: bool,
    ) -> Vec<Range> {
        let last = if is_base {
            u64::MAX
        } else {
            size.number(backup.end) + 1
        };
        let from = size.number(backup.start);
        let mut timelines = self.in_use.clone();
        timelines.extend([backup.timeline, self.main]);
        let timelines = timelines
            .into_iter()
            .filter(|to| reaches(inventory, backup, *to));
        let range = |span: TimelineSpan| Range {
            timeline: span.timeline,
            from,
            to: span.until.map_or(last, |end| size.number(end).min(last)),
        };
        timelines
            .flat_map(|to| lineage::path(&inventory.archive.histories, to))
            .map(range)
            .collect()
    }
}

fn reaches(inventory: &Inventory, backup: &Manifest, timeline: TimelineId) -> bool {
    lineage::reaches(
        &inventory.archive.histories,
        backup.timeline,
        backup.end,
        timeline,
    )
}

/// The backups to keep, with the reasons.
fn reasons<'a>(
    inventory: &'a Inventory,
    conditions: &Conditions,
    policy: Policy,
    since: i64,
    now: i64,
    timelines: &Timelines,
) -> Result<BTreeMap<&'a String, Vec<KeepReason>>, Refused> {
    let mut keep: BTreeMap<&String, Vec<KeepReason>> = BTreeMap::new();
    let mut add = |id: &'a String, text: String, is_base| {
        let reasons = keep.entry(id).or_default();
        if reasons.iter().all(|reason| reason.text != text) {
            reasons.push(KeepReason { text, is_base });
        }
    };

    let mut backups: Vec<&Manifest> = inventory.backups.iter().collect();
    backups.sort_by_key(|backup| (backup.ended_unix_ms, &backup.id));
    for backup in &backups {
        if backup.ended_unix_ms > since {
            add(&backup.id, "within the retention window".to_owned(), true);
        }
    }
    let newest_first = |counts: fn(&Condition) -> bool| -> Vec<&'a Manifest> {
        let all = backups.iter().rev().copied();
        all.filter(|backup| counts(&conditions[&backup.id]))
            .collect()
    };
    let (clean, usable) = (
        newest_first(Condition::is_clean),
        newest_first(Condition::is_usable),
    );
    let leads_to_main = |backup: &&Manifest| reaches(inventory, backup, timelines.main);
    let Some(newest) = usable.iter().copied().find(leads_to_main) else {
        return Err(Refused(format!(
            "no usable backup leads to the newest timeline {}: take a backup first",
            timelines.main
        )));
    };
    let at_least = policy.at_least.max(1);
    // Later passes also keep marked backups, which may be the only ones after a gap, and those that can
    // be brought back from cold storage.
    let undamaged = newest_first(|it| !matches!(it, Condition::Damaged(_)));
    for counted in [&clean, &usable, &undamaged] {
        for timeline in &timelines.in_use {
            let base = counted.iter().find(|backup| {
                backup.ended_unix_ms <= since && reaches(inventory, backup, *timeline)
            });
            if let Some(base) = base {
                let reason = format!("needed for the start of the window on timeline {timeline}");
                add(&base.id, reason, true);
            }
        }
        for backup in counted.iter().copied().filter(leads_to_main).take(at_least) {
            let condition = conditions[&backup.id].as_str();
            add(
                &backup.id,
                format!("among the newest {at_least} {condition}"),
                true,
            );
        }
    }
    if let Some(last) = clean.first().filter(|_| !clean.iter().any(leads_to_main)) {
        add(&last.id, "the last clean backup".to_owned(), true);
    }
    for backup in &backups {
        // It may hold the only copy of recent data, and may yet be repaired.
        if !conditions[&backup.id].is_usable() && backup.ended_unix_ms >= newest.ended_unix_ms {
            add(&backup.id, "not replaced yet".to_owned(), true);
        }
        let mut expiries = BTreeMap::new();
        for lease in inventory.leases.iter().filter(|it| it.backup == backup.id) {
            let latest = expiries.entry((&lease.what, &lease.by)).or_insert(now);
            *latest = lease.expires_unix_ms.max(*latest);
        }
        for ((what, by), at) in expiries.into_iter().filter(|(_, at)| *at > now) {
            let until = match at {
                i64::MAX => "it ends".to_owned(),
                _ => crate::format::time::format_time(at),
            };
            add(&backup.id, format!("{what} by {by} until {until}"), true);
        }
        for pin in &inventory.pins {
            if pin.backup == backup.id {
                let reason = format!("pinned by {}: {}", pin.by, pin.why);
                add(&backup.id, reason, false);
            }
        }
    }
    let builds_on = backups
        .iter()
        .filter(|backup| keep.contains_key(&backup.id));
    let needed = builds_on.flat_map(|backup| backup.builds_on().iter().map(|id| (id, &backup.id)));
    for (id, dependent) in needed.collect::<Vec<_>>() {
        let text = format!("{dependent} depends on it");
        let is_base = false;
        keep.entry(id)
            .or_default()
            .push(KeepReason { text, is_base });
    }
    Ok(keep)
}

/// The data keys of the deleted backups. Each backup has its own key, but one that another object
/// uses is kept. WAL keys are never deleted, because an archiver may still use one after all of its
/// WAL is pruned.
fn keys(inventory: &Inventory, plan: &Plan) -> Vec<String> {
    let backups = inventory.backups.iter();
    let (deleted, kept): (Vec<&Manifest>, Vec<&Manifest>) =
        backups.partition(|backup| plan.backups.contains(&backup.id));
    let parts = |deleted: bool| {
        let parts = inventory.incomplete.iter();
        let parts =
            parts.filter(move |incomplete| plan.aborted.contains(&incomplete.id) == deleted);
        parts.flat_map(|incomplete| &incomplete.objects)
    };
    let wal = inventory.archive.objects.values().flatten();
    let of_names = |name: &String| names::data_key(name).map(str::to_owned);
    let mut found: BTreeSet<String> = deleted
        .iter()
        .filter_map(|backup| backup.key.clone())
        .collect();
    found.extend(parts(true).filter_map(of_names));
    found.extend(inventory.orphaned_keys.iter().cloned());
    for key in kept.iter().filter_map(|backup| backup.key.as_ref()) {
        found.remove(key);
    }
    for key in parts(false).chain(wal).filter_map(of_names) {
        found.remove(&key);
    }
    found.into_iter().collect()
}

/// Without its manifest, the ancestors and the WAL that a backup needs are unknown. That matters if
/// a later version can read it, or if a reader has read it before an interrupted prune deleted it.
fn require_readable(
    inventory: &Inventory,
    conditions: &Conditions,
    now: i64,
) -> Result<(), Refused> {
    for IncompleteBackup { id, .. } in &inventory.incomplete {
        if let Some(Condition::Unknown(why)) = conditions.get(id) {
            return Err(Refused(format!(
                "{why}: upgrade clusterd-backup, or remove that manifest"
            )));
        }
        let mut readers = inventory
            .leases
            .iter()
            .filter(|lease| !lease.is_for_writing());
        if let Some(Lease { what, by, .. }) =
            readers.find(|lease| lease.backup == *id && lease.expires_unix_ms > now)
        {
            return Err(Refused(format!(
                "{what} by {by} still uses backup {id}, which has no manifest"
            )));
        }
    }
    Ok(())
}

/// Checks that the timeline ancestry and the segment size are known.
fn require_known(inventory: &Inventory) -> Result<Option<SegmentSize>, Refused> {
    if !inventory.archive.problems.is_empty() {
        return Err(Refused(inventory.archive.problems.join("; ")));
    }
    if let Some(timeline) = inventory.archive.without_history().first() {
        return Err(Refused(format!(
            "timeline {timeline} has archived segments, but {} is missing, so its ancestry \
             is unknown",
            timeline.history_file()
        )));
    }
    let has_segments = inventory.archive.objects.keys().any(WalName::is_segment);
    if has_segments && inventory.size.is_none() {
        return Err(Refused(
            "could not determine the WAL segment size".to_owned(),
        ));
    }
    let invalid = inventory
        .backups
        .iter()
        .find(|backup| backup.start == Lsn::ZERO);
    match invalid {
        Some(backup) => Err(Refused(format!("backup {} has no start LSN", backup.id))),
        None => Ok(inventory.size),
    }
}

#[cfg(test)]
mod tests;
