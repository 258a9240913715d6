//! Copies the audit log to the backup repository, and fills this member's gaps from there.
//!
//! An object holds consecutive entries of one segment and is named for them and their last hash.
//! Objects may overlap, but a name never refers to different content.

use std::sync::Arc;
use std::time::Duration;

use cluster_core::ClusterState;
use cluster_core::features::security::state::audit::check::{AuditRange, AuditTrailer};
use cluster_core::features::security::state::audit::{AuditChain, AuditEntry};
use tokio::time::{sleep, timeout};

use super::files::{Entries, retained, segment_of, sequences};
use super::log::AuditLog;
use crate::features::backups::jobs::base_backup::Backups;

/// The minimum time between two passes, which bounds the number of objects.
const INTERVAL: Duration = Duration::from_secs(5);
const PASS_TIMEOUT: Duration = Duration::from_secs(600);

/// Runs until the backup runtime ends. Only the primary or the standby leader uploads.
pub async fn copy_to_repository(log: AuditLog, backups: Backups) {
    let (mut done, mut was_uploader, mut is_failing) = ([0_u64; 2], false, false);
    let mut database = None;
    loop {
        sleep(INTERVAL).await;
        let state = Arc::clone(&backups.status.borrow().state);
        let primary = state.granted().map(|epoch| &epoch.holder);
        let is_uploader = primary.or(state.standby_leader.as_ref()) == Some(&backups.me);
        // After an upgrade, the folder of the new database gets the whole log.
        let is_moved = std::mem::replace(&mut database, state.system_identifier) != database;
        if is_uploader && !was_uploader || is_moved {
            done = [0; 2];
        }
        was_uploader = is_uploader;
        for (index, chain) in AuditChain::ALL.into_iter().enumerate() {
            let Some(range) = retained(&state, chain).filter(|range| range.last > done[index])
            else {
                continue;
            };
            let pass = Pass {
                log: &log,
                backups: &backups,
                state: &state,
                range: &range,
                done: done[index],
                is_uploader,
            };
            let result = timeout(PASS_TIMEOUT, Box::pin(pass.run())).await;
            match result.unwrap_or_else(|elapsed| Err(elapsed.into())) {
                Ok(()) => (done[index], is_failing) = (range.last, false),
                Err(_) if is_failing => {}
                Err(error) => {
                    let error = format!("{error:#}");
                    tracing::warn!(%error, "could not copy the audit log; retrying");
                    is_failing = true;
                }
            }
        }
    }
}

/// Reconciles one chain with the repository.
struct Pass<'a> {
    log: &'a AuditLog,
    backups: &'a Backups,
    state: &'a Arc<ClusterState>,
    range: &'a AuditRange,
    /// The entries up to this one were reconciled by an earlier pass.
    done: u64,
    is_uploader: bool,
}

impl Pass<'_> {
    /// Works back from the head, because only its successor proves that an entry is authentic.
    async fn run(&self) -> anyhow::Result<()> {
        let identity = self.state.identity.as_ref();
        let (Some(identity), Some(database)) = (identity, self.state.system_identifier) else {
            anyhow::bail!("the cluster has not been bootstrapped yet");
        };
        let chain = self.range.chain;
        let oldest = segment_of(self.range.first.max(self.done + 1));
        let mut last_hash = Some(self.range.hash.clone());
        for segment in (oldest..=segment_of(self.range.last)).rev() {
            let name = chain.as_str();
            let folder = format!("{database}/audit/{}/{name}/{segment:06}", identity.id);
            let wanted = sequences(self.range, segment);
            let reading = self.log.read_segment(self.state, self.range, segment);
            let mut entries = reading.await?;
            let is_missing = |number: u64| number > self.done && !entries.contains_key(&number);
            if wanted.clone().any(is_missing) {
                let copies = self.download(&folder).await;
                let added = fill(&mut entries, &copies, *wanted.end(), last_hash);
                let state = Arc::clone(self.state);
                self.log
                    .with_files(move |files| files.add(&state, chain, &added))
                    .await?;
            }
            let first = entries.get(wanted.start());
            last_hash = first.map(|entry| entry.previous.clone());
            if self.is_uploader {
                self.upload(&folder, entries).await?;
            }
        }
        Ok(())
    }

    /// The entries that this member can read. It may lack the credentials or the key.
    async fn download(&self, folder: &str) -> Vec<AuditEntry> {
        let content = match self.backups.read_audit_objects(folder).await {
            Ok(content) => content,
            Err(error) => {
                let error = format!("{error:#}");
                tracing::info!(%error, "could not fill a gap in the audit log from the repository");
                return Vec::new();
            }
        };
        let lines = content.split(|byte| *byte == b'\n');
        let entries = lines.filter_map(|line| serde_json::from_slice(line).ok());
        entries.collect()
    }

    async fn upload(&self, folder: &str, entries: Entries) -> anyhow::Result<()> {
        let names = self.backups.list_audit_objects(folder).await?;
        for (name, content) in new_objects(&entries, &names, self.done)? {
            let name = format!("{folder}/{name}");
            self.backups.store_audit_object(&name, &content).await?;
        }
        Ok(())
    }
}

/// Adds the `copies` that lead to a known entry, or to `last` with the hash `last_hash`. Returns
/// them in ascending order.
fn fill(
    entries: &mut Entries,
    copies: &[AuditEntry],
    last: u64,
    last_hash: Option<String>,
) -> Vec<AuditEntry> {
    let mut candidates: Vec<&AuditEntry> = copies.iter().collect();
    candidates.sort_by_key(|entry| std::cmp::Reverse(entry.sequence));
    let mut added = Vec::new();
    for entry in candidates {
        let expected = if entry.sequence == last {
            last_hash.as_ref()
        } else {
            let successor = entries.get(&entry.sequence.saturating_add(1));
            successor.map(|successor| &successor.previous)
        };
        let is_authentic = expected == Some(&entry.hash) && entry.is_intact();
        let is_in_segment = segment_of(entry.sequence) == segment_of(last);
        if is_authentic && is_in_segment && !entries.contains_key(&entry.sequence) {
            entries.insert(entry.sequence, entry.clone());
            added.push(entry.clone());
        }
    }
    added.reverse();
    added
}

fn object_name(first: u64, last: &AuditEntry) -> String {
    format!("{first:010}-{:010}-{:.16}.jsonl", last.sequence, last.hash)
}

/// The sequence numbers in an object, unless it belongs to a history that a quorum recovery has
/// abandoned.
fn covered_by(path: &str, entries: &Entries) -> Option<(u64, u64)> {
    let name = path.rsplit('/').next()?;
    let mut parts = name.split('-');
    let first: u64 = parts.next()?.parse().ok()?;
    let last: u64 = parts.next()?.parse().ok()?;
    let is_ours = name.starts_with(&object_name(first, entries.get(&last)?));
    is_ours.then_some((first, last))
}

/// The names and content of objects for the entries after `done` that `existing` objects lack.
fn new_objects(
    entries: &Entries,
    existing: &[String],
    done: u64,
) -> serde_json::Result<Vec<(String, Vec<u8>)>> {
    let covered = existing.iter().filter_map(|path| covered_by(path, entries));
    let covered: Vec<(u64, u64)> = covered.collect();
    let is_new = |entry: &&AuditEntry| {
        let contains = |range: &(u64, u64)| (range.0..=range.1).contains(&entry.sequence);
        entry.sequence > done && !covered.iter().any(contains)
    };
    let new: Vec<&AuditEntry> = entries.values().filter(is_new).collect();
    let mut objects = Vec::new();
    for run in new.chunk_by(|a, b| a.sequence + 1 == b.sequence) {
        let (first, last) = (run[0].sequence, run[run.len() - 1]);
        let mut content = Vec::new();
        for entry in run {
            serde_json::to_writer(&mut content, entry)?;
            content.push(b'\n');
        }
        let ranges = vec![AuditRange::ending_at(first, last)];
        serde_json::to_writer(&mut content, &AuditTrailer { ranges })?;
        content.push(b'\n');
        objects.push((object_name(first, last), content));
    }
    Ok(objects)
}

#[cfg(test)]
mod tests {
    use super::super::spool::new_record;
    use super::*;

    fn chain(length: usize) -> Vec<AuditEntry> {
        let mut entries: Vec<AuditEntry> = Vec::new();
        for _ in 0..length {
            let entry = AuditEntry::after(entries.last(), "a".parse().unwrap(), new_record());
            entries.push(entry);
        }
        entries
    }

    fn by_sequence(entries: &[AuditEntry]) -> Entries {
        let pairs = entries.iter().map(|entry| (entry.sequence, entry.clone()));
        pairs.collect()
    }

    #[test]
    fn a_gap_is_filled_only_with_entries_that_lead_to_the_head() {
        let (all, forged) = (chain(5), chain(5));
        let mut entries = by_sequence(&all[3..]);
        assert!(fill(&mut entries, &forged, 5, None).is_empty());
        let copies = [forged, all.clone()].concat();
        assert_eq!(fill(&mut entries, &copies, 5, None), all[..3]);
        assert_eq!(entries, by_sequence(&all));
    }

    #[test]
    fn only_entries_that_the_repository_lacks_are_uploaded() {
        let (all, abandoned) = (chain(5), chain(5));
        let existing = [
            format!("7/audit/x/{}.age", object_name(2, &all[2])),
            object_name(4, &abandoned[4]),
        ];
        let objects = new_objects(&by_sequence(&all), &existing, 0).unwrap();
        let names: Vec<String> = objects.into_iter().map(|(name, _)| name).collect();
        assert_eq!(names, [object_name(1, &all[0]), object_name(4, &all[4])]);
    }
}
