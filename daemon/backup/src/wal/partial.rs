//! Archives the current WAL segment in chunks as it is written, so that the archive lags by less
//! than a second instead of a whole segment.
//!
//! A chunk is stored as `<system ID>/stream/<timeline>/<segment>/<epoch>-<from>-<to>-<hash>.zst`,
//! and becomes obsolete once the complete segment is archived. Recovery reads chunks only at the
//! end of the archive.

use std::io::{Read, Seek, SeekFrom, Write};
use std::path::Path;

use bytes::Bytes;
use cluster_core::base::wal::timeline::parse_history;
use cluster_core::{Epoch, Lsn, TimelineId};
use futures_util::future::join_all;

use crate::format::digest;
use crate::format::lineage::SegmentSize;
use crate::format::names;
use crate::format::names::WalName;
use crate::storage::pipeline;
use crate::wal::archive;
use crate::wal::archive::SegmentHeader;
use crate::{Error, Repository, wal};

/// The WAL between two byte offsets of a segment.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct WalChunk {
    from: u64,
    to: u64,
    hash: String,
    object: String,
}

impl WalChunk {
    /// Returns `None` if `object` is not the name of a chunk.
    fn parse(object: &str) -> Option<WalChunk> {
        let mut parts = names::hash_of(object)?.splitn(3, '-');
        let mut next_offset = || u64::from_str_radix(parts.next()?, 16).ok();
        let (from, to) = (next_offset()?, next_offset()?);
        (from < to).then_some(WalChunk {
            from,
            to,
            hash: parts.next()?.to_owned(),
            object: object.to_owned(),
        })
    }
}

/// Stores the WAL that starts at offset `from`, and returns the object name. Idempotent.
///
/// # Errors
/// Fails on a store error.
pub async fn push(
    repository: &Repository,
    system_id: u64,
    epoch: Epoch,
    (segment, from): (&WalName, u64),
    content: Vec<u8>,
) -> Result<String, Error> {
    let key = repository.data_key_of_wal(system_id).await?;
    let to = from + content.len() as u64;
    let recipient = key.clone();
    let packed = tokio::task::spawn_blocking(move || {
        let hash = digest::hash(&content);
        Ok((
            hash,
            pipeline::pack(content.as_slice(), recipient.as_ref())?,
        ))
    });
    let folder = segment.partial_folder(system_id);
    let (hash, packed) = packed
        .await
        .map_err(|_| Error::Aborted("WAL compression"))?
        .map_err(Error::stream("store", &folder))?;
    let hash = names::short(&hash);
    let plain = format!("{folder}/{:08}-{from:08X}-{to:08X}-{hash}.zst", epoch.0);
    let object = key.map_or_else(
        || plain.clone(),
        |key| names::encrypted(&plain, key.as_str()),
    );
    repository.put_new(&object, Bytes::from(packed)).await?;
    Ok(object)
}

/// Fetches a WAL file from the archive or, at the end of the archive, assembles it from chunks and
/// pads it with zeros. Returns false if neither exists.
///
/// # Errors
/// See [`wal::fetch`].
pub async fn fetch(
    repository: &Repository,
    system_id: u64,
    name: &WalName,
    target_timeline: Option<TimelineId>,
    destination: &Path,
) -> Result<bool, Error> {
    /// Chunks are deleted once their segment is archived, so a retry finds the segment.
    const MAX_ATTEMPTS: u32 = 3;
    let mut attempts = 0;
    loop {
        attempts += 1;
        if wal::fetch(repository, system_id, name, destination).await? {
            return Ok(true);
        }
        if !name.is_segment() {
            return Ok(false);
        }
        match assemble(repository, system_id, name, target_timeline, destination).await {
            Err(error) if error.is_missing() && attempts < MAX_ATTEMPTS => {}
            // The segment may have been archived, and its chunks deleted, between the two lookups.
            // A pgBackRest stanza has no chunks.
            Ok(false) if attempts == 1 && repository.stanza().is_none() => {}
            other => return other,
        }
    }
}

/// Assembles the start of a segment from its chunks. Returns false if there are none.
///
/// # Errors
/// Fails on conflicting or damaged chunks, or on a store or file error. The destination is created
/// atomically.
pub async fn assemble(
    repository: &Repository,
    system_id: u64,
    name: &WalName,
    target_timeline: Option<TimelineId>,
    destination: &Path,
) -> Result<bool, Error> {
    let chunks = chunks_of(repository, system_id, name).await?;
    check_no_conflicts(name, &chunks)?;
    let chunks = contiguous_chunks(&chunks);
    let Some(first) = chunks.first() else {
        return Ok(false);
    };
    let temporary = wal::temporary_path(destination);
    write(&temporary, |file| file.set_len(0))?;
    let header = write_chunk(repository, first, u64::MAX, &temporary).await?;
    let size = header.and_then(|header| SegmentSize::new(header.bytes.into()));
    let size = size.ok_or_else(|| {
        Error::Refused(format!(
            "{} has an invalid WAL segment header",
            first.object
        ))
    })?;
    let end = fork_offset(repository, system_id, name, size, target_timeline).await?;
    for batch in chunks[1..].chunks(repository.requests()) {
        // All writes end before an error is returned, because a retry uses the same file.
        let written = join_all(
            batch
                .iter()
                .map(|chunk| write_chunk(repository, chunk, end, &temporary)),
        )
        .await;
        written
            .into_iter()
            .try_for_each(|outcome| outcome.map(drop))?;
    }
    write(&temporary, |file| {
        // Discard WAL that the timeline has after the fork.
        file.set_len(end.min(size.bytes()))?;
        file.set_len(size.bytes())?;
        file.sync_all()
    })?;
    wal::rename_into_place(&temporary, destination)?;
    Ok(true)
}

/// How many bytes of a segment [`assemble`] finds.
pub(super) async fn streamed_bytes(
    repository: &Repository,
    system_id: u64,
    name: &WalName,
) -> Result<u64, Error> {
    let chunks = chunks_of(repository, system_id, name).await?;
    Ok(contiguous_chunks(&chunks).last().map_or(0, |last| last.to))
}

async fn chunks_of(
    repository: &Repository,
    system_id: u64,
    name: &WalName,
) -> Result<Vec<WalChunk>, Error> {
    let objects = repository.list(&name.partial_folder(system_id)).await?;
    let chunks = objects.iter().filter_map(|object| WalChunk::parse(object));
    let mut chunks: Vec<WalChunk> = chunks.collect();
    chunks.sort();
    Ok(chunks)
}

/// Lists the partial WAL chunks of a database.
///
/// # Errors
/// Fails on a store error.
pub async fn list(repository: &Repository, system_id: u64) -> Result<Vec<String>, Error> {
    repository.list(&names::stream(system_id)).await
}

/// The segment size according to a chunk, for an archive without a complete segment.
pub(crate) async fn segment_size(
    repository: &Repository,
    system_id: u64,
) -> Result<Option<SegmentSize>, Error> {
    let objects = list(repository, system_id).await?;
    let mut chunks = objects.iter().filter_map(|object| WalChunk::parse(object));
    let Some(first) = chunks.rfind(|chunk| chunk.from == 0) else {
        return Ok(None);
    };
    let header = archive::read_header(repository, &first.object).await?;
    Ok(header.and_then(|header| SegmentSize::new(header.bytes.into())))
}

/// The segment that a chunk belongs to.
pub fn segment_of(object: &str) -> Option<WalName> {
    WalName::parse(object.rsplit('/').nth(1)?).ok()
}

/// The fewest chunks that cover the segment from its start without a gap.
fn contiguous_chunks(chunks: &[WalChunk]) -> Vec<&WalChunk> {
    let mut found: Vec<&WalChunk> = Vec::new();
    loop {
        let end = found.last().map_or(0, |last| last.to);
        let next = chunks
            .iter()
            .filter(|chunk| chunk.from <= end && chunk.to > end);
        match next.max_by_key(|chunk| chunk.to) {
            Some(next) => found.push(next),
            None => return found,
        }
    }
}

/// A timeline has one writer, so chunks of the same range must have the same content.
fn check_no_conflicts(name: &WalName, sorted: &[WalChunk]) -> Result<(), Error> {
    let differ = |pair: &&[WalChunk]| {
        (pair[0].from, pair[0].to) == (pair[1].from, pair[1].to) && pair[0].hash != pair[1].hash
    };
    match sorted.windows(2).find(differ) {
        None => Ok(()),
        Some(pair) => Err(Error::ConflictingWal {
            name: name.as_str().to_owned(),
            objects: pair.iter().map(|chunk| chunk.object.clone()).collect(),
        }),
    }
}

/// The offset in this segment at which the path to `target_timeline` forks, or else the segment
/// size. An isolated primary may have uploaded WAL beyond the fork.
pub(super) async fn fork_offset(
    repository: &Repository,
    system_id: u64,
    name: &WalName,
    size: SegmentSize,
    target_timeline: Option<TimelineId>,
) -> Result<u64, Error> {
    let (Some(target_timeline), Some(segment)) = (
        target_timeline.filter(|timeline| *timeline != name.timeline()),
        size.segment(name),
    ) else {
        return Ok(size.bytes());
    };
    let history = WalName::parse(&target_timeline.history_file())?;
    let Some(object) = wal::find(repository, system_id, &history).await? else {
        return Ok(size.bytes());
    };
    let text = archive::read_text(repository, &object).await?;
    let lines = parse_history(&text)
        .ok_or_else(|| Error::Refused(format!("{object} is not a valid timeline history file")))?;
    let fork = lines.iter().find(|line| line.parent == name.timeline());
    let Lsn(begin) = size.begin(segment.number);
    Ok(fork.map_or(size.bytes(), |line| line.end.0.saturating_sub(begin)))
}

/// Writes a chunk at its offset, up to `end`. Returns the segment header if the chunk starts with
/// one.
async fn write_chunk(
    repository: &Repository,
    chunk: &WalChunk,
    end: u64,
    destination: &Path,
) -> Result<Option<SegmentHeader>, Error> {
    let (from, destination) = (chunk.from, destination.to_owned());
    let failed = Error::stream("read", &chunk.object);
    let written = pipeline::read_object(
        repository,
        &chunk.object,
        Some(&chunk.hash),
        move |content| {
            let mut head = Vec::new();
            let limit = SegmentHeader::BYTES as u64;
            content.take(limit).read_to_end(&mut head).map_err(failed)?;
            let header = SegmentHeader::parse(&head);
            write(&destination, |file| {
                file.seek(SeekFrom::Start(from))?;
                let whole = head.as_slice().chain(content);
                std::io::copy(&mut whole.take(end.saturating_sub(from)), file)?;
                file.flush()
            })?;
            Ok(header)
        },
    );
    written.await
}

fn write(
    path: &Path,
    change: impl FnOnce(&mut std::fs::File) -> std::io::Result<()>,
) -> Result<(), Error> {
    let mut options = std::fs::OpenOptions::new();
    let options = options.write(true).create(true).truncate(false);
    let written = options.open(path).and_then(|mut file| change(&mut file));
    written.map_err(Error::file("write", path))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wal::standby::{fetch_for_standby, newest};

    const MIB: usize = 1 << 20;

    struct Fixture {
        temp_dir: tempfile::TempDir,
        repository: Repository,
        content: Vec<u8>,
    }

    impl Fixture {
        /// A segment of 1 MiB, the second of its timeline.
        fn new() -> Fixture {
            let temp_dir = tempfile::tempdir().expect("a directory");
            let at = temp_dir.path().join("repository").display().to_string();
            let mut content: Vec<u8> = (0..MIB).map(|at| (at % 251) as u8).collect();
            content[2] = 2;
            content[8..16].copy_from_slice(&(MIB as u64).to_le_bytes());
            content[24..32].copy_from_slice(&7_u64.to_le_bytes());
            content[32..36].copy_from_slice(&(1_u32 << 20).to_le_bytes());
            Fixture {
                repository: Repository::open(&at).expect("opens"),
                temp_dir,
                content,
            }
        }

        async fn push(&self, from: usize, to: usize) -> String {
            let content = self.content[from..to].to_vec();
            let start = (&segment(), from as u64);
            let pushed = push(&self.repository, 7, Epoch(3), start, content).await;
            pushed.expect("pushed")
        }

        /// Returns how many bytes of the segment were restored.
        async fn fetch(&self, target_timeline: Option<u32>) -> Result<Option<usize>, Error> {
            let to = self.temp_dir.path().join("back");
            let target_timeline = target_timeline.map(TimelineId);
            if !fetch(&self.repository, 7, &segment(), target_timeline, &to).await? {
                return Ok(None);
            }
            let restored = std::fs::read(&to).expect("read the fetched segment");
            assert_eq!(
                restored.len(),
                MIB,
                "PostgreSQL accepts only full-size segments"
            );
            let same = restored.iter().zip(&self.content);
            let same = same.take_while(|(one, other)| one == other).count();
            assert!(
                restored[same..].iter().all(|byte| *byte == 0),
                "after {same}"
            );
            Ok(Some(same))
        }
    }

    fn segment() -> WalName {
        WalName::parse("000000010000000000000001").expect("a name")
    }

    #[tokio::test]
    async fn assembles_chunks_up_to_the_first_gap() {
        let fixture = Fixture::new();
        assert_eq!(fixture.fetch(None).await.expect("fetch"), None);
        fixture.push(50, 900).await;
        assert_eq!(fixture.fetch(None).await.expect("fetch"), None);
        fixture.push(0, 100).await;
        // Uploaded again after a daemon restart.
        fixture.push(0, 60).await;
        fixture.push(901, 1000).await;
        assert_eq!(fixture.fetch(None).await.expect("read"), Some(900));
        fixture.push(0, MIB).await;
        assert_eq!(fixture.fetch(None).await.expect("read"), Some(MIB));
    }

    #[tokio::test]
    async fn prefers_the_complete_segment_once_archived() {
        let fixture = Fixture::new();
        fixture.push(0, 100).await;
        let file = fixture.temp_dir.path().join("segment");
        std::fs::write(&file, &fixture.content).expect("written");
        let pushed = wal::push(&fixture.repository, 7, Epoch(3), &segment(), &file).await;
        pushed.expect("pushed");
        assert_eq!(fixture.fetch(None).await.expect("read"), Some(MIB));
    }

    #[tokio::test]
    async fn omits_old_primary_wal_past_the_fork_point() {
        let fixture = Fixture::new();
        fixture.push(0, 500).await;
        fixture.push(500, 900).await;
        let file = fixture.temp_dir.path().join("history");
        let fork = Lsn(MIB as u64 + 600);
        std::fs::write(&file, format!("1\t{fork}\tno\n")).expect("written");
        let name = WalName::parse("00000002.history").expect("a name");
        let pushed = wal::push(&fixture.repository, 7, Epoch(4), &name, &file).await;
        pushed.expect("pushed");
        assert_eq!(fixture.fetch(Some(2)).await.expect("read"), Some(600));
        assert_eq!(fixture.fetch(Some(1)).await.expect("read"), Some(900));
    }

    #[tokio::test]
    async fn standby_gets_no_newer_timeline_or_diverged_wal() {
        let fixture = Fixture::new();
        let file = fixture.temp_dir.path().join("file");
        let store = async |name: &str, content: &[u8]| {
            std::fs::write(&file, content).expect("written");
            let name = WalName::parse(name).expect("a name");
            let pushed = wal::push(&fixture.repository, 7, Epoch(3), &name, &file).await;
            pushed.expect("pushed");
        };
        let fork = Lsn(2 * MIB as u64 + 600);
        store("00000002.history", format!("1\t{fork}\tno\n").as_bytes()).await;
        store("00000003.history", format!("1\t{fork}\tno\n").as_bytes()).await;
        store("000000010000000000000001", &fixture.content).await;
        store("000000010000000000000002", &fixture.content).await;
        for (name, target_timeline, is_found) in [
            ("00000002.history", 2, true),
            ("00000003.history", 2, false),
            ("000000010000000000000001", 2, true),
            // The old primary kept writing this segment after the failover.
            ("000000010000000000000002", 2, false),
            ("000000010000000000000002", 1, true),
            ("000000010000000000000003", 1, false),
        ] {
            let to = fixture.temp_dir.path().join("back");
            let (wanted, target_timeline) = (
                WalName::parse(name).expect("a name"),
                TimelineId(target_timeline),
            );
            let found =
                fetch_for_standby(&fixture.repository, 7, &wanted, target_timeline, &to).await;
            assert_eq!(
                found.expect("fetch"),
                is_found,
                "{name} on timeline {target_timeline}"
            );
            assert_eq!(
                to.exists(),
                is_found,
                "{name} on timeline {target_timeline}"
            );
            let _ = std::fs::remove_file(&to);
        }
    }

    #[tokio::test]
    async fn newest_timeline_is_the_latest_descendant() {
        let fixture = Fixture::new();
        let file = fixture.temp_dir.path().join("file");
        let newest = async |since| {
            let found = newest(&fixture.repository, 7, TimelineId(since)).await;
            found.expect("find the newest timeline").0
        };
        assert_eq!(newest(1).await, 1);
        for (timeline, parents) in [
            (2, "1\t0/300\tno\n"),
            (3, "1\t0/300\tno\n2\t0/400\tno\n"),
            // Forked directly from timeline 1.
            (4, "1\t0/350\tno\n"),
            (6, "1\t0/300\tno\n2\t0/400\tno\n3\t0/500\tno\n"),
        ] {
            std::fs::write(&file, parents).expect("written");
            let name = WalName::parse(&TimelineId(timeline).history_file()).expect("a name");
            let pushed = wal::push(&fixture.repository, 7, Epoch(3), &name, &file).await;
            pushed.expect("pushed");
        }
        assert_eq!(newest(2).await, 6, "5 was skipped");
        assert_eq!(newest(4).await, 4, "6 does not descend from 4");
        let skipped = WalName::parse("00000005.history").expect("a name");
        for (target, expected) in [(6, true), (7, false)] {
            let target = TimelineId(target);
            let fetched = fetch_for_standby(&fixture.repository, 7, &skipped, target, &file).await;
            assert_eq!(fetched.expect("fetch"), expected, "timeline {target}");
        }
    }

    #[tokio::test]
    async fn rejects_conflicting_and_damaged_chunks() {
        let mut fixture = Fixture::new();
        let object = fixture.push(0, 500).await;
        assert_eq!(segment_of(&object), Some(segment()));
        let path = fixture.temp_dir.path().join("repository").join(&object);
        let good = std::fs::read(&path).expect("read");
        std::fs::write(&path, &good[..good.len() / 2]).expect("damaged");
        let damaged = fixture
            .fetch(None)
            .await
            .expect_err("fetch a damaged chunk");
        println!("{damaged}");
        std::fs::write(&path, good).expect("repaired");
        fixture.content[400] += 1;
        fixture.push(0, 500).await;
        let error = fixture.fetch(None).await.expect_err("refused").to_string();
        assert!(error.contains("two servers"), "{error}");
    }
}
