//! Reads the archived WAL that leads to one timeline. Every method may block.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use cluster_core::{Lsn, TimelineId};
use cluster_host::error_chain;

use super::downloads::Downloads;
use super::events::{self, Event};
use crate::format::lineage;
use crate::format::lineage::{Segment, SegmentSize, TimelineSpan};
use crate::format::names::WalName;
use crate::storage::identity;
use crate::wal::archive;
use crate::wal::archive::Archive;
use crate::wal::partial;
use crate::wal::wal_reader;
use crate::wal::wal_reader::{Record, Segments};
use crate::{Error, Manifest, Repository};

/// The number of segments kept in the temporary directory.
const CACHED_SEGMENTS: usize = 3;

/// The archive of one database.
#[derive(Clone, Debug)]
pub(super) struct Source {
    pub archive: Arc<Archive>,
    pub size: SegmentSize,
    /// The segments that `prune` deleted.
    pub pruned: Arc<BTreeSet<WalName>>,
    /// The ascending numbers of each timeline's complete segments.
    complete: Arc<BTreeMap<TimelineId, Vec<u64>>>,
    /// The segments that have partial WAL.
    streamed: BTreeSet<WalName>,
    /// The path to the newest timeline, the only one that may grow.
    current: Vec<TimelineSpan>,
    downloads: Downloads,
    major: u32,
    /// `pg_wal` of the unpacked backup, which recovery reads where the archive has no segment.
    pub unpacked: Option<PathBuf>,
}

impl Source {
    pub async fn new(
        repository: &Repository,
        archive: Arc<Archive>,
        backup: &Manifest,
    ) -> Result<Source, Error> {
        Source::after(None, repository, archive, backup).await
    }

    /// Reuses the complete segments that an `earlier` listing of the same archive has fetched.
    pub async fn after(
        earlier: Option<Source>,
        repository: &Repository,
        archive: Arc<Archive>,
        backup: &Manifest,
    ) -> Result<Source, Error> {
        // Without a complete segment, the size may have been a guess.
        let earlier = earlier.filter(|earlier| !earlier.complete.is_empty());
        let size = async {
            match &earlier {
                Some(earlier) => Ok(Some(earlier.size)),
                None => archive.segment_size(repository).await,
            }
        };
        let (size, mut pruned, chunks, ()) = tokio::try_join!(
            Box::pin(size),
            Box::pin(archive::pruned_since(repository, backup)),
            Box::pin(partial::list(repository, backup.database)),
            // The listing of an unmounted repository is empty.
            Box::pin(identity::require_present(repository)),
        )?;
        let size = match size {
            Some(size) => size,
            None => partial::segment_size(repository, backup.database)
                .await?
                .unwrap_or_default(),
        };
        pruned.retain(|name| name.is_segment() && !archive.objects.contains_key(name));
        let mut complete: BTreeMap<_, Vec<u64>> = BTreeMap::new();
        let names = archive.objects.keys().filter(|name| name.is_segment());
        for Segment { timeline, number } in names.filter_map(|name| size.segment(name)) {
            complete.entry(timeline).or_default().push(number);
        }
        let downloads = earlier.map_or_else(
            || Downloads::new(repository, backup.database, size),
            |earlier| earlier.downloads,
        );
        downloads.retain_complete();
        Ok(Source {
            pruned: Arc::new(pruned),
            complete: Arc::new(complete),
            streamed: chunks
                .iter()
                .filter_map(|chunk| partial::segment_of(chunk))
                .collect(),
            current: lineage::path(&archive.histories, archive.newest_timeline(&[])),
            downloads,
            archive,
            size,
            major: backup.major,
            unpacked: None,
        })
    }

    /// Whether a segment that was not listed as complete is worth a request. Each timeline ends in
    /// one that was never archived.
    fn may_have(&self, name: &WalName, number: u64) -> bool {
        self.streamed.contains(name)
            || Some(name.timeline()) >= lineage::timeline_of(&self.current, self.size, number)
    }

    pub fn timeline_wal(&self, timeline: TimelineId) -> Result<TimelineWal<'_>, Error> {
        let directory = tempfile::tempdir()
            .map_err(Error::file("create a directory in", &std::env::temp_dir()))?;
        let path = lineage::path(&self.archive.histories, timeline);
        let mut archived = Archived(Vec::new());
        for span in &path {
            let own = self
                .complete
                .get(&span.timeline)
                .map_or(&[][..], Vec::as_slice);
            let read_from = |number: &u64| lineage::timeline_of(&path, self.size, *number);
            let begin = own.partition_point(|number| read_from(number) < Some(span.timeline));
            let end = own.partition_point(|number| read_from(number) <= Some(span.timeline));
            archived.0.extend(own.get(begin..end));
        }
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
            visited: Cell::new(None),
            failures: RefCell::default(),
            _directory: directory,
        })
    }
}

/// Ascending segment numbers, borrowed from each timeline of a path.
pub(super) struct Archived<'a>(Vec<&'a [u64]>);

impl Archived<'_> {
    pub fn contains(&self, number: &u64) -> bool {
        self.0
            .iter()
            .any(|own| own.last() >= Some(number) && own.binary_search(number).is_ok())
    }

    pub fn since(&self, first: u64) -> impl DoubleEndedIterator<Item = u64> {
        let parts = self.0.iter();
        parts
            .flat_map(move |own| &own[own.partition_point(|number| *number < first)..])
            .copied()
    }
}

pub(super) struct TimelineWal<'a> {
    pub source: &'a Source,
    pub timeline: TimelineId,
    pub path: Vec<TimelineSpan>,
    /// The numbers of the complete segments.
    pub archived: Archived<'a>,
    /// The last segment that was visited.
    visited: Cell<Option<u64>>,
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
        let after_last = self
            .archived
            .since(0)
            .next_back()
            .map_or(0, |last| last + 1);
        after_last.max(self.number(self.fork()))
    }

    /// The complete segments from `from` on, and the incomplete one after them.
    pub fn available(&self, from: Lsn) -> impl DoubleEndedIterator<Item = u64> {
        let first = self.number(from);
        self.archived.since(first).chain([self.end().max(first)])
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

    /// Starts to fetch the complete segments from `first` on, for a forward scan.
    pub fn prefetch(&self, first: u64) {
        let names = self
            .archived
            .since(first)
            .flat_map(|number| self.name(number));
        self.source
            .downloads
            .prefetch(names.map(|name| (name, None)));
    }

    /// Visits the records that start in a segment.
    pub fn visit(
        &self,
        number: u64,
        visit: &mut dyn FnMut(&Record) -> io::Result<()>,
    ) -> Result<(), Error> {
        if self
            .visited
            .replace(Some(number))
            .is_some_and(|last| last + 1 == number)
        {
            self.prefetch(number);
        }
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
            if !self.fetch_file(Segment { timeline, number }, &file)? {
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

    fn fetch_file(&self, segment: Segment, to: &Path) -> io::Result<bool> {
        let Source {
            downloads,
            unpacked,
            archive,
            size,
            ..
        } = self.source;
        let name = size.name(segment);
        let parsed = WalName::parse(&name).map_err(io::Error::other)?;
        let is_complete = archive.objects.contains_key(&parsed);
        let is_partial = !is_complete && self.source.streamed.contains(&parsed);
        if (is_complete || self.source.may_have(&parsed, segment.number))
            && downloads.copy(&(parsed, is_partial.then_some(self.timeline)), to)?
        {
            return Ok(true);
        }
        if is_complete {
            return Err(io::Error::other("it has disappeared from the repository"));
        }
        match unpacked.as_ref().map(|directory| directory.join(name)) {
            Some(file) if file.try_exists()? => fs::copy(file, to).map(|_| true),
            _ => Ok(false),
        }
    }
}
