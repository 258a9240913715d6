//! Finds how far a standby can replay the archive.
//!
//! Segments are fetched as its `restore_command` fetches them, so partial segments do not count.

use std::path::Path;
use std::{fs, io};

use cluster_core::model::site::{SurvivingWal, WalEnd};
use cluster_core::model::{Lsn, TimelineId};
use cluster_host::error_chain;
use tokio::runtime::Handle;

use super::events;
use crate::format::lineage;
use crate::format::lineage::{Segment, SegmentSize, TimelineSpan};
use crate::format::names::WalName;
use crate::wal::archive::Archive;
use crate::wal::wal_reader::{Record, Segments};
use crate::wal::{standby, wal_reader};
use crate::{Error, Repository};

/// The archived WAL that continues from a standby's replay position.
struct Continuation {
    repository: Repository,
    database: u64,
    major: u32,
    size: SegmentSize,
    newest: TimelineId,
    path: Vec<TimelineSpan>,
    from: Lsn,
}

/// The WAL that a standby has once it has replayed the archive from `from` up to the first missing
/// segment. `None` if the archive ends before `from`.
///
/// # Errors
/// The archive is unreadable or damaged, or does not continue the standby's history.
pub async fn replayable(
    repository: &Repository,
    database: u64,
    major: u32,
    from: WalEnd,
) -> Result<Option<SurvivingWal>, Error> {
    let archive = Archive::read(repository, database).await?;
    if let Some(problem) = archive.problems.first() {
        return Err(Error::Refused(problem.clone()));
    }
    let Some(size) = archive.segment_size(repository).await? else {
        return Ok(None);
    };
    let newest = standby::newest(repository, database, from.timeline).await?;
    if !lineage::reaches(&archive.histories, from.timeline, from.lsn, newest) {
        return Err(Error::Refused(format!(
            "timeline {newest} of the archive forked before the standby's position, {from}"
        )));
    }
    let continuation = Continuation {
        repository: repository.clone(),
        database,
        major,
        size,
        newest,
        path: lineage::path(&archive.histories, newest),
        from: from.lsn,
    };
    let search = tokio::task::spawn_blocking(move || continuation.read());
    search.await.map_err(|_| Error::Aborted("the WAL search"))?
}

impl Continuation {
    fn read(&self) -> Result<Option<SurvivingWal>, Error> {
        let directory = tempfile::tempdir()
            .map_err(Error::file("create a directory in", &std::env::temp_dir()))?;
        let files = Segments {
            directory: directory.path().to_owned(),
            timeline: self.newest,
            size: self.size.bytes(),
        };
        let mut found = None;
        // A standby at the end of a segment is dated by the commits in that segment.
        let mut number = self.size.number(Lsn(self.from.0.saturating_sub(1)));
        loop {
            let result = self.read_segment(&files, number, &mut found);
            let is_archived = result.map_err(|error| {
                let (name, cause) = (self.name(number), error_chain(&error));
                Error::Refused(format!("could not read WAL segment {name}: {cause}"))
            })?;
            if !is_archived && number >= self.size.number(self.from) {
                return Ok(found.filter(|wal| wal.end.lsn >= self.from));
            }
            number += 1;
        }
    }

    /// Extends `found` by the records that start in a segment. False if it is not archived.
    fn read_segment(
        &self,
        files: &Segments,
        number: u64,
        found: &mut Option<SurvivingWal>,
    ) -> io::Result<bool> {
        let file = |number: u64| files.path(self.size.begin(number));
        if !self.fetch(number, &file(number))? {
            return Ok(false);
        }
        let fetch = |number: u64| self.fetch(number, &file(number)).map(drop);
        let mut visit = |record: &Record| self.append(record, found);
        if !wal_reader::visit_segment(files, number, &fetch, events::needs_body, &mut visit)? {
            return Err(io::Error::other("it contains an invalid record"));
        }
        fs::remove_file(file(number))?;
        Ok(true)
    }

    fn append(&self, record: &Record, found: &mut Option<SurvivingWal>) -> io::Result<()> {
        let Lsn(from) = self.from;
        // A standby that refuses SQL reports only the segment that it is in.
        let is_exact = !from.is_multiple_of(self.size.bytes());
        if is_exact && record.start < from && from < record.end {
            return Err(io::Error::other(format!(
                "no record ends at the standby's position, {}, so the histories differ",
                self.from
            )));
        }
        let time = events::decode(record, self.major)?.and_then(|event| event.commit_time());
        let time = time.and_then(|time| u64::try_from(time.as_millisecond()).ok());
        let mut spans = self.path.iter();
        let span = spans.find(|span| span.until.is_none_or(|until| record.start < until.0));
        let earlier = found.and_then(|wal| wal.last_commit_unix_ms);
        *found = Some(SurvivingWal {
            end: WalEnd {
                timeline: span.map_or(self.newest, |span| span.timeline),
                lsn: Lsn(record.end),
            },
            last_commit_unix_ms: time.max(earlier),
        });
        Ok(())
    }

    fn name(&self, number: u64) -> String {
        let timeline = lineage::timeline_of(&self.path, self.size, number).unwrap_or(self.newest);
        self.size.name(Segment { timeline, number })
    }

    fn fetch(&self, number: u64, to: &Path) -> io::Result<bool> {
        if to.try_exists()? {
            return Ok(true);
        }
        let name = WalName::parse(&self.name(number)).map_err(io::Error::other)?;
        let fetching =
            standby::fetch_for_standby(&self.repository, self.database, &name, self.newest, to);
        Handle::current()
            .block_on(fetching)
            .map_err(io::Error::other)
    }
}
