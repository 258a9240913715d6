//! Lists the WAL archive of one database and reads its timeline history files.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;
use std::time::Duration;

use cluster_core::TimelineId;
use cluster_core::base::wal::timeline::{parse_history, parse_switches};
use cluster_host::clock::now_signed_ms;
use cluster_host::error_chain;
use futures_util::future::join_all;

use crate::format::lineage;
use crate::format::lineage::{Histories, SegmentSize};
use crate::format::manifest::Manifest;
use crate::format::names;
use crate::format::names::WalName;
use crate::storage::pipeline;
use crate::{Error, Repository};

/// The archiver uploads up to this many segments at once, so they may appear in any order.
pub const IN_FLIGHT: u64 = 9;
/// How long after a later segment was stored an earlier one is still expected, in milliseconds.
const UPLOAD_GRACE_MS: i64 = 10_000;

/// The long page header at the start of each WAL segment (`XLogLongPageHeaderData` in PostgreSQL 14
/// to 18).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentHeader {
    /// System identifier of the database.
    pub database: u64,
    /// The LSN at which the segment starts.
    pub begin: u64,
    /// `wal_segment_size`, in bytes.
    pub bytes: u32,
}

impl SegmentHeader {
    /// The size of the header.
    pub const BYTES: usize = 40;

    /// Returns `None` unless `head` is the start of a segment.
    pub fn parse(head: &[u8]) -> Option<SegmentHeader> {
        /// XLP_LONG_HEADER.
        const IS_LONG: u16 = 2;
        let info = u16::from_le_bytes(head.get(2..4)?.try_into().ok()?);
        let u64_at = |at: usize| Some(u64::from_le_bytes(head.get(at..at + 8)?.try_into().ok()?));
        let bytes = u32::from_le_bytes(head.get(32..36)?.try_into().ok()?);
        (info & IS_LONG != 0).then_some(SegmentHeader {
            database: u64_at(24)?,
            begin: u64_at(8)?,
            bytes,
        })
    }
}

/// A listing of the WAL archive.
#[derive(Clone, Debug, Default)]
pub struct Archive {
    /// The sorted object names of each WAL file.
    pub objects: BTreeMap<WalName, Vec<String>>,
    /// The timeline history files that could be read.
    pub histories: Histories,
    /// The id of the cluster that began each timeline, as far as the history files record it.
    pub origins: BTreeMap<TimelineId, String>,
    /// The errors for history files that could not be read.
    pub problems: Vec<String>,
}

impl Archive {
    /// Lists the archive and reads its timeline history files.
    ///
    /// # Errors
    /// Fails if the archive cannot be listed.
    pub async fn read(repository: &Repository, database: u64) -> Result<Archive, Error> {
        let mut archive = Archive::default();
        for object in repository.list(&names::wal(database)).await? {
            let folder = object.rsplit('/').nth(1);
            let name = WalName::parse(folder.unwrap_or_default())?;
            archive.objects.entry(name).or_default().push(object);
        }
        let histories = archive.objects.iter();
        let histories: Vec<_> = histories
            .filter_map(|(name, objects)| Some((name.history()?, objects.clone())))
            .collect();
        for batch in histories.chunks(repository.requests()) {
            let mut reads = Vec::new();
            for (_, objects) in batch {
                reads.push(join_all(
                    objects.iter().map(|object| read_text(repository, object)),
                ));
            }
            let found = join_all(reads).await;
            for ((timeline, objects), found) in batch.iter().zip(found) {
                archive.add_history(*timeline, objects, found)?;
            }
        }
        Ok(archive)
    }

    fn add_history(
        &mut self,
        timeline: TimelineId,
        objects: &[String],
        found: Vec<Result<String, Error>>,
    ) -> Result<(), Error> {
        let (mut texts, mut read, mut locked) = (BTreeSet::new(), BTreeSet::new(), Vec::new());
        for (object, text) in objects.iter().zip(found) {
            let hash = names::hash_of(object);
            match text {
                Ok(text) => {
                    texts.insert(text);
                    read.insert(hash);
                }
                Err(error @ Error::Locked { .. }) => locked.push((hash, error_chain(&error))),
                // Without this file, an older timeline would pass for the newest.
                Err(error) if error.is_outage() => return Err(error),
                Err(error) => self.problems.push(error_chain(&error)),
            }
        }
        // After a key is lost, the same content may be archived again under another key.
        locked.retain(|(hash, _)| !read.contains(hash));
        self.problems
            .extend(locked.into_iter().map(|(_, reason)| reason));
        let lines = texts.first().and_then(|text| parse_history(text));
        match (texts.len(), lines) {
            (0, _) => {}
            (1, Some(lines)) => {
                self.histories.insert(timeline, lines);
                let switches = texts.first().and_then(|text| parse_switches(text));
                let mut child = timeline;
                for switch in switches.into_iter().flatten().rev() {
                    self.origins
                        .extend(switch.cluster.map(|cluster| (child, cluster)));
                    child = switch.line.parent;
                }
            }
            (1, None) => self.problems.push(format!(
                "{} is not a valid timeline history file ({})",
                timeline.history_file(),
                objects.join(", ")
            )),
            _ => self.problems.push(error_chain(&Error::ConflictingWal {
                name: timeline.history_file(),
                objects: objects.to_vec(),
            })),
        }
        Ok(())
    }

    /// Waits briefly for missing segments that may still be uploading, and adds those that arrive.
    pub(crate) async fn await_uploads(
        &mut self,
        repository: &Repository,
        database: u64,
        missing: &[WalName],
    ) -> Result<(), Error> {
        let newest = self.objects.values().flatten().next_back();
        let Some(newest) = newest.filter(|_| (1..=IN_FLIGHT).contains(&(missing.len() as u64)))
        else {
            return Ok(());
        };
        let stored = repository.stored_unix_ms(newest).await?.unwrap_or(0);
        let deadline = stored.min(now_signed_ms()) + UPLOAD_GRACE_MS;
        for name in missing {
            loop {
                let objects = repository.list(&name.folder(database)).await?;
                if !objects.is_empty() {
                    self.objects.insert(name.clone(), objects);
                    break;
                }
                if now_signed_ms() >= deadline {
                    break;
                }
                tokio::time::sleep(Duration::from_millis(250)).await;
            }
        }
        Ok(())
    }

    /// The names of the archived segments, sorted.
    pub(crate) fn segments(&self) -> impl DoubleEndedIterator<Item = &WalName> {
        self.objects.keys().filter(|name| name.is_segment())
    }

    /// The timelines that have been used.
    pub(crate) fn timelines(&self, backups: &[Manifest]) -> BTreeSet<TimelineId> {
        let real = self.histories.iter();
        let real = real.filter(|(_, lines)| lineage::was_used(lines));
        self.segments()
            .map(WalName::timeline)
            .chain(real.map(|(timeline, _)| *timeline))
            .chain(backups.iter().map(|backup| backup.timeline))
            .collect()
    }

    /// The newest timeline that has been used.
    pub fn newest_timeline(&self, backups: &[Manifest]) -> TimelineId {
        let newest = self.timelines(backups).pop_last();
        newest.unwrap_or(TimelineId::FIRST)
    }

    /// Whether another cluster wrote this segment, and thus archived it elsewhere, while the owner
    /// of this archive was its standby cluster. `own` are timelines that the owner wrote.
    pub fn is_from_other_site(&self, segment: &WalName, own: &[TimelineId]) -> bool {
        let origin = |timeline: &TimelineId| self.origins.get(timeline);
        let owners: Vec<&String> = own.iter().filter_map(origin).collect();
        let writer = origin(&segment.timeline());
        writer.is_some_and(|writer| !owners.is_empty() && !owners.contains(&writer))
    }

    /// The timelines that have segments but no readable history file, so their ancestry is unknown.
    pub fn without_history(&self) -> BTreeSet<TimelineId> {
        self.segments()
            .map(WalName::timeline)
            .filter(|timeline| {
                *timeline > TimelineId::FIRST && !self.histories.contains_key(timeline)
            })
            .collect()
    }

    /// The distinct content hashes of a WAL file, taken from its object names.
    pub fn contents(&self, name: &WalName) -> BTreeSet<&str> {
        let objects = self.objects.get(name).map_or(&[][..], Vec::as_slice);
        objects
            .iter()
            .filter_map(|object| names::hash_of(object))
            .collect()
    }

    /// Reads the segment size from a segment at either end of the archive. Returns `None` if there
    /// are no segments.
    ///
    /// # Errors
    /// Fails if none of the sampled segments can be read.
    pub async fn segment_size(
        &self,
        repository: &Repository,
    ) -> Result<Option<SegmentSize>, Error> {
        /// Damage is rare, so a few samples are enough.
        const SAMPLES: usize = 5;
        let segments = self.objects.iter().filter(|(name, _)| name.is_segment());
        let samples: Vec<_> = (segments.clone().rev().take(SAMPLES))
            .chain(segments.take(SAMPLES))
            .collect();
        let mut last = Ok(None);
        for (_, objects) in samples {
            for object in objects {
                match read_header(repository, object).await {
                    Ok(found) => {
                        let size = found.and_then(|header| SegmentSize::new(header.bytes.into()));
                        if size.is_some() {
                            return Ok(size);
                        }
                        last = Err(Error::Refused(format!(
                            "{object} has an invalid WAL segment header"
                        )));
                    }
                    Err(error) if error.is_outage() => return Err(error),
                    Err(error) => last = Err(error),
                }
            }
        }
        last
    }
}

/// The WAL files that `prune` has set out to delete since a backup began. It may have been
/// interrupted, so this only explains files that are missing. An invalid record explains nothing.
pub(crate) async fn pruned_since(
    repository: &Repository,
    backup: &Manifest,
) -> Result<BTreeSet<WalName>, Error> {
    #[derive(Default, serde::Deserialize)]
    struct Record {
        wal: Vec<String>,
    }
    let directory = format!("{}/pruned", backup.database);
    let began = jiff::Timestamp::from_millisecond(backup.began_unix_ms).unwrap_or_default();
    let first = format!("{directory}/{}", began.strftime("%Y%m%d"));
    let mut pruned = BTreeSet::new();
    let mut records = repository.list(&directory).await?;
    records.retain(|name| *name >= first);
    for batch in records.chunks(repository.requests()) {
        let texts = join_all(batch.iter().map(|name| repository.get(name))).await;
        for text in texts {
            let text = text?.unwrap_or_default();
            let record: Record = serde_json::from_slice(&text).unwrap_or_default();
            pruned.extend(record.wal.iter().flat_map(|name| WalName::parse(name)));
        }
    }
    Ok(pruned)
}

pub(crate) async fn read_text(repository: &Repository, object: &str) -> Result<String, Error> {
    let hash = names::hash_of(object).unwrap_or_default();
    let bytes = pipeline::read_whole(repository, object, hash).await?;
    // A timeline history may name a restore point in any encoding.
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

pub(crate) async fn read_header(
    repository: &Repository,
    object: &str,
) -> Result<Option<SegmentHeader>, Error> {
    let failed = Error::stream("read", object);
    let head = pipeline::read_raw(repository, object, move |content| {
        let mut head = Vec::new();
        let limit = SegmentHeader::BYTES as u64;
        content.take(limit).read_to_end(&mut head).map_err(failed)?;
        Ok(SegmentHeader::parse(&head))
    });
    head.await
}
