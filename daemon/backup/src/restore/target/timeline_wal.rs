//! Reads the archived WAL that leads to one timeline. Every method may block.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::{Path, PathBuf};
use std::{fs, io};

use cluster_core::model::{Lsn, TimelineId};
use cluster_host::error_chain;
use tokio::runtime::Handle;

use super::events::{self, Event};
use crate::format::lineage;
use crate::format::lineage::{Segment, SegmentSize, TimelineSpan};
use crate::format::names::WalName;
use crate::wal::archive;
use crate::wal::archive::Archive;
use crate::wal::partial;
use crate::wal::wal_reader;
use crate::wal::wal_reader::{Record, Segments};
use crate::{Error, Manifest, Repository};

/// The number of segments kept in the temporary directory.
const CACHED_SEGMENTS: usize = 3;

/// The archive of one database.
pub(super) struct Source {
    pub repository: Repository,
    pub archive: Archive,
    pub size: SegmentSize,
    /// The segments that `prune` deleted.
    pub pruned: BTreeSet<WalName>,
    database: u64,
    major: u32,
    /// `pg_wal` of the unpacked backup, which recovery reads where the archive has no segment.
    pub unpacked: Option<PathBuf>,
}

impl Source {
    pub async fn new(
        repository: &Repository,
        archive: Archive,
        backup: &Manifest,
    ) -> Result<Source, Error> {
        let size = match archive.segment_size(repository).await? {
            Some(size) => size,
            None => partial::segment_size(repository, backup.database)
                .await?
                .unwrap_or_default(),
        };
        let mut pruned = archive::pruned_since(repository, backup).await?;
        pruned.retain(|name| name.is_segment() && !archive.objects.contains_key(name));
        Ok(Source {
            pruned,
            repository: repository.clone(),
            archive,
            size,
            database: backup.database,
            major: backup.major,
            unpacked: None,
        })
    }

    pub fn timeline_wal(&self, timeline: TimelineId) -> Result<TimelineWal<'_>, Error> {
        let directory = tempfile::tempdir()
            .map_err(Error::file("create a directory in", &std::env::temp_dir()))?;
        let path = lineage::path(&self.archive.histories, timeline);
        let archived = (self.archive.objects.keys())
            .filter(|name| name.is_segment())
            .filter_map(|name| self.size.segment(name))
            .filter(|segment| {
                lineage::timeline_of(&path, self.size, segment.number) == Some(segment.timeline)
            })
            .map(|segment| segment.number)
            .collect();
        Ok(TimelineWal {
            source: self,
            timeline,
            path,
            archived,
            files: Segments {
                directory: directory.path().to_owned(),
                timeline,
                size: self.size.bytes(),
            },
            cached: RefCell::default(),
            failures: RefCell::default(),
            _directory: directory,
        })
    }
}

pub(super) struct TimelineWal<'a> {
    pub source: &'a Source,
    pub timeline: TimelineId,
    pub path: Vec<TimelineSpan>,
    /// The numbers of the complete segments.
    pub archived: BTreeSet<u64>,
    files: Segments,
    cached: RefCell<VecDeque<PathBuf>>,
    /// A fetch is not repeated, or a search could pass a record that was cut off by its failure.
    failures: RefCell<BTreeMap<u64, String>>,
    _directory: tempfile::TempDir,
}

impl TimelineWal<'_> {
    pub fn number(&self, at: Lsn) -> u64 {
        self.source.size.number(at)
    }

    pub fn name(&self, number: u64) -> Result<WalName, Error> {
        let size = self.source.size;
        let timeline = lineage::timeline_of(&self.path, size, number).unwrap_or(self.timeline);
        WalName::parse(&size.name(Segment { timeline, number }))
    }

    /// The first segment from `number` on that is not complete. Its beginning may be available.
    pub fn first_incomplete(&self, mut number: u64) -> u64 {
        while self.archived.contains(&number) {
            number += 1;
        }
        number
    }

    /// The segment after the last complete one, and at least the one in which this timeline starts.
    pub fn end(&self) -> u64 {
        let after_last = self.archived.last().map_or(0, |last| last + 1);
        after_last.max(self.number(self.fork()))
    }

    /// The complete segments from `from` on, and the incomplete one after them.
    pub fn available(&self, from: Lsn) -> impl DoubleEndedIterator<Item = u64> {
        let first = self.number(from);
        self.archived
            .range(first..)
            .copied()
            .chain([self.end().max(first)])
    }

    pub fn is_pruned(&self, number: u64) -> bool {
        self.name(number)
            .is_ok_and(|name| self.source.pruned.contains(&name))
    }

    /// Where this timeline starts.
    pub fn fork(&self) -> Lsn {
        self.path
            .iter()
            .filter_map(|span| span.until)
            .max()
            .unwrap_or(Lsn::ZERO)
    }

    /// The events that start in a segment; none if it is not available.
    pub fn events(&self, number: u64) -> Result<Vec<Event>, Error> {
        let mut found = Vec::new();
        self.visit(number, &mut |record| {
            found.extend(events::decode(record, self.source.major)?);
            Ok(())
        })?;
        Ok(found)
    }

    /// The first matching event in these segments.
    pub fn find(
        &self,
        numbers: impl Iterator<Item = u64>,
        matches: impl Fn(&Event) -> bool,
    ) -> Result<Option<Event>, Error> {
        for number in numbers {
            if let Some(event) = self.events(number)?.into_iter().find(&matches) {
                return Ok(Some(event));
            }
        }
        Ok(None)
    }

    /// The last commit that starts before `limit`, searching backward to `from`.
    pub fn last_commit(&self, from: Lsn, limit: Lsn) -> Result<Option<Event>, Error> {
        for number in (self.number(from)..=self.number(limit)).rev() {
            let mut events = self.events(number)?.into_iter();
            let found = events.rfind(|event| event.start < limit && event.commit_time().is_some());
            if found.is_some() {
                return Ok(found);
            }
        }
        Ok(None)
    }

    /// The end of the first record that starts at or after `at`, if WAL is continuous up to it.
    pub fn end_of_record_at(&self, at: Lsn) -> Result<Option<Lsn>, Error> {
        let mut end = None;
        for number in self.number(at)..=self.first_incomplete(self.number(at)) {
            self.visit(number, &mut |record| {
                end = end.or((record.start >= at.0).then_some(Lsn(record.end)));
                Ok(())
            })?;
            if end.is_some() {
                break;
            }
        }
        Ok(end)
    }

    /// Visits the records that start in a segment.
    pub fn visit(
        &self,
        number: u64,
        visit: &mut dyn FnMut(&Record) -> io::Result<()>,
    ) -> Result<(), Error> {
        // A record that continues in an unreadable segment is left out. Visiting that one fails.
        let fetch = |number| {
            self.fetch(number)
                .map(drop)
                .map_err(|_| io::ErrorKind::NotFound.into())
        };
        let mut read = || {
            if self.fetch(number)? {
                let is_valid = wal_reader::visit_segment(
                    &self.files,
                    number,
                    &fetch,
                    events::needs_body,
                    visit,
                )?;
                if !is_valid && self.archived.contains(&number) {
                    return Err(io::Error::other("it contains an invalid record"));
                }
            }
            Ok(())
        };
        read().or_else(|error| {
            let name = self.name(number)?;
            Err(Error::Refused(format!(
                "could not read WAL segment {}: {}",
                name.as_str(),
                error_chain(&error)
            )))
        })
    }

    /// False if no part of the segment is available.
    fn fetch(&self, number: u64) -> io::Result<bool> {
        if let Some(failure) = self.failures.borrow().get(&number) {
            return Err(io::Error::other(failure.clone()));
        }
        self.fetch_once(number).inspect_err(|error| {
            self.failures
                .borrow_mut()
                .insert(number, error_chain(error));
        })
    }

    fn fetch_once(&self, number: u64) -> io::Result<bool> {
        let size = self.source.size;
        let begin = size.begin(number);
        let file = self.files.path(begin);
        if file.exists() {
            return Ok(true);
        }
        // Until a timeline's first segment is archived, its parent's copy has the part before the fork.
        let newest = lineage::timeline_of(&self.path, size, number);
        let spans = self.path.iter().rev().filter(|span| {
            Some(span.timeline) <= newest && span.until.is_none_or(|until| until > begin)
        });
        for &TimelineSpan { timeline, until } in spans {
            if !self.fetch_file(&size.name(Segment { timeline, number }), &file)? {
                continue;
            }
            if let Some(until) = until.filter(|until| size.number(*until) == number) {
                let opened = fs::File::options().write(true).open(&file)?;
                opened.set_len(until.0 - begin.0)?;
                opened.set_len(size.bytes())?;
            }
            let mut cached = self.cached.borrow_mut();
            cached.push_front(file);
            if cached.len() > CACHED_SEGMENTS
                && let Some(oldest) = cached.pop_back()
            {
                fs::remove_file(oldest)?;
            }
            return Ok(true);
        }
        Ok(false)
    }

    fn fetch_file(&self, name: &str, to: &Path) -> io::Result<bool> {
        let Source {
            repository,
            database,
            unpacked,
            archive,
            ..
        } = self.source;
        let parsed = WalName::parse(name).map_err(io::Error::other)?;
        let fetching = partial::fetch(repository, *database, &parsed, Some(self.timeline), to);
        if Handle::current()
            .block_on(fetching)
            .map_err(io::Error::other)?
        {
            return Ok(true);
        }
        if archive.objects.contains_key(&parsed) {
            return Err(io::Error::other("it has disappeared from the repository"));
        }
        match unpacked.as_ref().map(|directory| directory.join(name)) {
            Some(file) if file.try_exists()? => fs::copy(file, to).map(|_| true),
            _ => Ok(false),
        }
    }
}
