//! Lists and verifies the entries that this member has.

use std::io;
use std::sync::Arc;

use cluster_core::ClusterState;
use cluster_core::features::security::state::audit::check::{AuditRange, ChainCheck};
use cluster_core::features::security::state::audit::{AuditChain, AuditEntry};

use super::files::{Entries, retained, segment_of, segments, sequences};
use super::log::AuditLog;

/// Bounds the time that one page takes when few entries match.
const SEGMENTS_PER_PAGE: usize = 4;

/// Selects the entries of a page.
#[derive(Clone, Debug)]
pub struct Filter {
    /// The chain.
    pub chain: AuditChain,
    /// Only entries below this sequence number.
    pub before: u64,
    /// The maximum number of entries.
    pub limit: usize,
    /// Only requests that arrived at or after this time.
    pub since_unix_ms: u64,
    /// If not empty, only this authenticated actor or claimed name.
    pub actor: String,
}

impl Filter {
    fn matches(&self, entry: &AuditEntry) -> bool {
        let record = &entry.record;
        let names = ["", record.actor.as_str(), record.claimed_actor.as_str()];
        record.at_unix_ms >= self.since_unix_ms && names.contains(&self.actor.as_str())
    }
}

/// One page of a listing.
#[derive(Debug, Default)]
pub struct Page {
    /// The entries, newest first.
    pub entries: Vec<AuditEntry>,
    /// [`Filter::before`] of the next page, if there is one.
    pub next_before: Option<u64>,
    /// The number of searched entries that are absent or damaged.
    pub missing: u64,
}

/// The result of checking this member's files.
#[derive(Debug, Default)]
pub struct Verification {
    /// Entries that were altered or removed.
    pub problems: Vec<String>,
    /// Entries that this member may never have had.
    pub gaps: Vec<String>,
}

impl AuditLog {
    /// The intact entries of `range` in one segment, from the file and the replicated tail.
    ///
    /// # Errors
    /// The file cannot be read in time.
    pub async fn read_segment(
        &self,
        state: &Arc<ClusterState>,
        range: &AuditRange,
        segment: u64,
    ) -> io::Result<Entries> {
        let (state, chain, wanted) = (Arc::clone(state), range.chain, sequences(range, segment));
        self.with_files(move |files| {
            let mut entries = files.read(&state, chain, segment)?.entries;
            let tail = state.security.audit.tail(chain).iter();
            entries.extend(tail.map(|entry| (entry.sequence, entry.clone())));
            entries.retain(|sequence, entry| wanted.contains(sequence) && entry.is_intact());
            Ok(entries)
        })
        .await
    }

    /// Returns one page of entries.
    ///
    /// # Errors
    /// A file cannot be read in time.
    pub async fn list(&self, state: &Arc<ClusterState>, filter: &Filter) -> io::Result<Page> {
        let mut page = Page::default();
        let Some(mut range) = retained(state, filter.chain) else {
            return Ok(page);
        };
        range.last = range.last.min(filter.before.saturating_sub(1));
        let numbers = segment_of(range.first)..=segment_of(range.last);
        for segment in numbers.rev().take(SEGMENTS_PER_PAGE) {
            let mut entries = self.read_segment(state, &range, segment).await?;
            for sequence in sequences(&range, segment).rev() {
                match entries.remove(&sequence) {
                    Some(entry) if filter.matches(&entry) => page.entries.push(entry),
                    Some(_) => {}
                    None => page.missing += 1,
                }
                page.next_before = (sequence > range.first).then_some(sequence);
                if page.entries.len() >= filter.limit {
                    return Ok(page);
                }
            }
        }
        Ok(page)
    }

    /// Checks this member's files against the replicated heads.
    ///
    /// # Errors
    /// The files cannot be brought up to date or read.
    pub async fn verify(&self, state: &Arc<ClusterState>) -> io::Result<Verification> {
        let current = Arc::clone(state);
        self.with_files(move |files| files.sync(&current)).await?;
        let mut found = Verification::default();
        for chain in AuditChain::ALL {
            if let Some(range) = retained(state, chain) {
                self.verify_range(state, range, &mut found).await?;
            }
        }
        Ok(found)
    }

    /// Releases the files after each segment, so that new entries are stored meanwhile.
    async fn verify_range(
        &self,
        state: &Arc<ClusterState>,
        range: AuditRange,
        found: &mut Verification,
    ) -> io::Result<()> {
        let (chain, numbers) = (range.chain, segments(&range));
        let name = chain.as_str();
        let mut check = ChainCheck::new(range);
        for number in numbers {
            let state = Arc::clone(state);
            let checking = self.with_files(move |files| {
                let segment = files.read(&state, chain, number)?;
                for entry in segment.entries.values() {
                    check.push(entry);
                }
                let path = files.path(&state, chain, number);
                Ok((check, path, segment.invalid_lines))
            });
            let (checked, path, invalid_lines) = checking.await?;
            check = checked;
            if invalid_lines > 0 {
                let problem = format!("{} has {invalid_lines} invalid lines", path.display());
                found.problems.push(problem);
            }
        }
        let findings = check.finish();
        found.problems.extend(findings.problems);
        for (first, last) in findings.gaps {
            let was_stored = self.with_files(move |files| Ok(files.has_stored(chain, first, last)));
            let entries = format!("entries {first} to {last} of {name}");
            if was_stored.await? {
                found.problems.push(format!("{entries} were removed"));
            } else {
                found.gaps.push(entries);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::super::spool::new_record;
    use super::*;

    /// Extends the chain of changes, and keeps `kept` entries in the tail.
    fn extend(state: &mut Arc<ClusterState>, count: usize, kept: usize) {
        let entries = &mut Arc::make_mut(state).security.audit.changes.entries;
        for _ in 0..count {
            let entry = AuditEntry::after(entries.last(), "a".parse().unwrap(), new_record());
            entries.push(entry);
        }
        entries.drain(..entries.len() - kept);
    }

    fn filter(before: u64) -> Filter {
        Filter {
            chain: AuditChain::Changes,
            before,
            limit: 200,
            since_unix_ms: 0,
            actor: String::new(),
        }
    }

    #[tokio::test]
    async fn pages_cross_segments_and_report_what_the_member_missed() {
        let directory = tempfile::tempdir().unwrap();
        let (log, mut state) = (AuditLog::new(directory.path()), Arc::default());
        extend(&mut state, 1050, 1050);
        log.verify(&state).await.unwrap();
        extend(&mut state, 15, 5);
        let found = log.verify(&state).await.unwrap();
        assert!(found.problems.is_empty(), "{found:?}");
        assert_eq!(found.gaps, ["entries 1051 to 1060 of changes"]);

        let (mut next, mut listed, mut missing) = (Some(u64::MAX), 0, 0);
        while let Some(before) = next {
            let page = log.list(&state, &filter(before)).await.unwrap();
            listed += page.entries.len();
            missing += page.missing;
            next = page.next_before;
        }
        assert_eq!((listed, missing), (1055, 10));
    }

    #[tokio::test]
    async fn a_torn_write_is_repaired_but_an_edit_or_truncation_fails() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("audit/unformed/changes-000000.jsonl");
        let (log, mut state) = (AuditLog::new(directory.path()), Arc::default());
        extend(&mut state, 2, 2);
        log.verify(&state).await.unwrap();
        fs::write(&path, fs::read_to_string(&path).unwrap() + "{\"sequ").unwrap();
        extend(&mut state, 1, 1);
        let found = log.verify(&state).await.unwrap();
        assert!(found.problems.is_empty() && found.gaps.is_empty());

        let text = fs::read_to_string(&path).unwrap();
        let edited = text.replacen("unknown", "failed", 1);
        for damaged in [edited.as_str(), &text[..text.len() / 2], "nonsense\n"] {
            fs::write(&path, damaged).unwrap();
            assert!(!log.verify(&state).await.unwrap().problems.is_empty());
        }
    }
}
