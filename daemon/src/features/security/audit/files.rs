//! This member's copy of the chains: one file of JSON lines for each segment of a chain.
//!
//! A segment covers a fixed range of sequence numbers, so every member retains the same entries.
//! Files are only appended to, and entries that fill a gap are out of order.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::ops::RangeInclusive;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use cluster_core::ClusterState;
use cluster_core::features::security::state::audit::check::AuditRange;
use cluster_core::features::security::state::audit::{AuditChain, AuditEntry};
use cluster_host::disk_space::FreeSpace;
use cluster_host::files::{self, if_exists};

const SEGMENT_ENTRIES: u64 = 1000;
/// The last free space of the volume is left to the Raft log.
const MIN_FREE_BYTES: u64 = 4 << 20;

/// Entries by sequence number.
pub type Entries = BTreeMap<u64, AuditEntry>;

pub(super) fn segment_of(sequence: u64) -> u64 {
    sequence.saturating_sub(1) / SEGMENT_ENTRIES
}

/// The sequence numbers of `range` that belong to a segment.
pub(super) fn sequences(range: &AuditRange, segment: u64) -> RangeInclusive<u64> {
    let first = segment * SEGMENT_ENTRIES + 1;
    first.max(range.first)..=(first + SEGMENT_ENTRIES - 1).min(range.last)
}

/// The segments that hold a range.
pub fn segments(range: &AuditRange) -> RangeInclusive<u64> {
    segment_of(range.first)..=segment_of(range.last)
}

/// The entries that members retain, up to the replicated head. `None` if the chain is empty.
pub fn retained(state: &ClusterState, chain: AuditChain) -> Option<AuditRange> {
    let complete_segments = match chain {
        AuditChain::Changes => 50,
        AuditChain::Refusals => 10,
    };
    let head = state.security.audit.tail(chain).last()?;
    let oldest = segment_of(head.sequence).saturating_sub(complete_segments);
    Some(AuditRange::ending_at(oldest * SEGMENT_ENTRIES + 1, head))
}

/// Creates a private directory, and checks that its volume has space to spare.
pub(super) fn prepare(directory: &Path) -> io::Result<()> {
    let mut builder = DirBuilder::new();
    match builder.mode(0o700).create(directory) {
        Ok(()) => files::sync_parent(directory)?,
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
        Err(error) => return Err(error),
    }
    if FreeSpace::of(directory)?.bytes < MIN_FREE_BYTES {
        return Err(io::ErrorKind::StorageFull.into());
    }
    Ok(())
}

/// The content of one file.
#[derive(Debug, Default)]
pub(super) struct Segment {
    pub(super) entries: Entries,
    /// The number of lines that are not entries of this segment, or contradict another line.
    pub(super) invalid_lines: usize,
    /// The length without a last line that a crash has left incomplete.
    complete_bytes: u64,
}

/// The files of both chains.
#[derive(Debug)]
pub(super) struct Files {
    root: PathBuf,
    /// The latest consecutive entries that this process has stored.
    stored: BTreeMap<AuditChain, RangeInclusive<u64>>,
}

impl Files {
    pub(super) fn new(root: PathBuf) -> Files {
        Files {
            root,
            stored: BTreeMap::new(),
        }
    }

    /// A state directory can outlive its cluster, so each cluster has its own subdirectory.
    fn directory(&self, state: &ClusterState) -> PathBuf {
        let identity = state.identity.as_ref();
        let id = identity.map_or("unformed", |identity| identity.id.0.as_str());
        self.root.join(id)
    }

    pub(super) fn path(&self, state: &ClusterState, chain: AuditChain, segment: u64) -> PathBuf {
        let name = format!("{}-{segment:06}.jsonl", chain.as_str());
        self.directory(state).join(name)
    }

    /// Whether this process has stored any entry from `first` to `last`.
    pub(super) fn has_stored(&self, chain: AuditChain, first: u64, last: u64) -> bool {
        let stored = self.stored.get(&chain);
        stored.is_some_and(|stored| first <= *stored.end() && *stored.start() <= last)
    }

    /// Reads a segment. A file that does not exist has no entries.
    pub(super) fn read(
        &self,
        state: &ClusterState,
        chain: AuditChain,
        number: u64,
    ) -> io::Result<Segment> {
        let content = if_exists(fs::read(self.path(state, chain, number)))?.unwrap_or_default();
        let mut segment = Segment::default();
        let lines = content.split_inclusive(|byte| *byte == b'\n');
        for line in lines.filter(|line| line.ends_with(b"\n")) {
            segment.complete_bytes += line.len() as u64;
            let entry = serde_json::from_slice::<AuditEntry>(line).ok();
            let entry = entry.filter(|entry| segment_of(entry.sequence) == number);
            let is_valid = entry.is_some_and(|entry| {
                let known = segment.entries.entry(entry.sequence);
                *known.or_insert_with(|| entry.clone()) == entry
            });
            segment.invalid_lines += usize::from(!is_valid);
        }
        Ok(segment)
    }

    /// Durably appends those of `entries` that their segments lack. They are in ascending order.
    pub(super) fn add(
        &self,
        state: &ClusterState,
        chain: AuditChain,
        entries: &[AuditEntry],
    ) -> io::Result<()> {
        let directory = self.directory(state);
        for group in entries.chunk_by(|a, b| segment_of(a.sequence) == segment_of(b.sequence)) {
            let number = segment_of(group[0].sequence);
            let segment = self.read(state, chain, number)?;
            let mut lines = Vec::new();
            for entry in group {
                if !segment.entries.contains_key(&entry.sequence) {
                    serde_json::to_writer(&mut lines, entry)?;
                    lines.push(b'\n');
                }
            }
            if lines.is_empty() {
                continue;
            }
            prepare(&self.root)?;
            prepare(&directory)?;
            let mut file = OpenOptions::new()
                .create(true)
                .append(true)
                .mode(0o600)
                .open(self.path(state, chain, number))?;
            file.set_len(segment.complete_bytes)?;
            file.write_all(&lines)?;
            file.sync_all()?;
            File::open(&directory)?.sync_all()?;
        }
        Ok(())
    }

    /// Stores the new entries of the replicated tails, and deletes expired segments.
    pub(super) fn sync(&mut self, state: &ClusterState) -> io::Result<()> {
        for chain in AuditChain::ALL {
            let stored = self.stored.get(&chain).cloned();
            let stored_end = stored.as_ref().map_or(0, |stored| *stored.end());
            let tail = state.security.audit.tail(chain);
            let new = &tail[tail.partition_point(|entry| entry.sequence <= stored_end)..];
            let (Some(first), Some(range)) = (new.first(), retained(state, chain)) else {
                continue;
            };
            self.add(state, chain, new)?;
            let continued = stored.filter(|_| first.sequence == stored_end + 1);
            let start = continued.map_or(first.sequence, |stored| *stored.start());
            self.stored.insert(chain, start..=range.last);
            self.expire(state, &range)?;
        }
        Ok(())
    }

    fn expire(&self, state: &ClusterState, kept: &AuditRange) -> io::Result<()> {
        let prefix = format!("{}-", kept.chain.as_str());
        for file in fs::read_dir(self.directory(state))? {
            let path = file?.path();
            let stem = path.file_stem().and_then(|stem| stem.to_str());
            let number = stem.and_then(|stem| stem.strip_prefix(&prefix)?.parse::<u64>().ok());
            if number.is_some_and(|number| number < segment_of(kept.first)) {
                fs::remove_file(&path)?;
            }
        }
        Ok(())
    }
}
