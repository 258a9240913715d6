//! Finds how far a standby can replay the archive.
//!
//! Segments are fetched as its `restore_command` fetches them.

use std::cell::Cell;
use std::path::Path;
use std::{fs, io};

use cluster_core::features::sites::state::SurvivingWal;
use cluster_core::{Lsn, TimelineId, WalEnd};
use cluster_host::error_chain;
use tokio::runtime::Handle;

use super::events;
use crate::format::lineage;
use crate::format::lineage::{Segment, SegmentSize, TimelineSpan};
use crate::format::names::WalName;
use crate::wal::archive::Archive;
use crate::wal::wal_reader::{Record, Segments};
use crate::wal::{partial, standby, wal_reader};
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
    counts_streamed: bool,
    /// The last segment that was assembled from streamed chunks. WAL may end anywhere in it.
    assembled: Cell<Option<u64>>,
}

/// The WAL that a standby has once it has replayed the archive from `from` up to the first missing
/// segment. `None` if the archive ends before `from`. `counts_streamed` includes partial segments.
///
/// # Errors
/// The archive is unreadable or damaged, or does not continue the standby's history.
pub async fn replayable(
    repository: &Repository,
    database: u64,
    major: u32,
    from: WalEnd,
    counts_streamed: bool,
) -> Result<Option<SurvivingWal>, Error> {
    let archive = Archive::read(repository, database).await?;
    if let Some(problem) = archive.problems.first() {
        return Err(Error::Refused(problem.clone()));
    }
    let size = match archive.segment_size(repository).await? {
        None if counts_streamed => partial::segment_size(repository, database).await?,
        size => size,
    };
    let Some(size) = size else {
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
        counts_streamed,
        assembled: Cell::new(None),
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

    /// Extends `found` by the records that start in a segment. False if the archive ends in or before it.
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
            if self.assembled.get() >= Some(number) {
                return Ok(false);
            }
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
        let (repository, database, newest) = (&self.repository, self.database, self.newest);
        let whole = standby::fetch_for_standby(repository, database, &name, newest, to);
        let is_whole = Handle::current()
            .block_on(whole)
            .map_err(io::Error::other)?;
        if is_whole || !self.counts_streamed {
            return Ok(is_whole);
        }
        let streamed = standby::fetch_streamed(repository, database, &name, newest, to);
        let is_found = Handle::current()
            .block_on(streamed)
            .map_err(io::Error::other)?;
        if is_found {
            self.assembled.set(Some(number));
        }
        Ok(is_found)
    }
}

#[cfg(test)]
mod tests {
    use cluster_core::Epoch;

    use super::*;
    use crate::restore::target::last_commit::tests::{COMMIT, SEGMENT, Wal};

    #[tokio::test]
    async fn a_streamed_segment_extends_a_standby_and_never_shortens_it() {
        let mut wal = Wal {
            bytes: vec![0; SEGMENT],
            previous: 0,
        };
        let ends = [1, 2, 3].map(|ms| wal.transaction(COMMIT, ms));
        // XLP_LONG_HEADER
        wal.bytes[SEGMENT + 2] = 2;
        let until = |end: Lsn| wal.bytes[SEGMENT..end.0 as usize].to_vec();
        let directory = tempfile::tempdir().expect("a directory");
        let location = directory.path().join("repository").display().to_string();
        let repository = Repository::open(&location).expect("a repository");
        let name = WalName::parse("000000010000000000000001").expect("a name");
        let pushed = partial::push(&repository, 7, Epoch(1), (&name, 0), until(ends[1])).await;
        pushed.expect("a chunk");

        let (timeline, to) = (TimelineId(1), directory.path().join("RECOVERYXLOG"));
        let fetched = standby::extend_from_streamed(&repository, 7, &name, timeline, &to).await;
        assert!(fetched.expect("a standby without the segment"));
        for (lsn, is_extended) in ends.into_iter().zip([true, false, false]) {
            let found = replayable(&repository, 7, 15, WalEnd { timeline, lsn }, true).await;
            let found = found.expect("readable WAL").map(|wal| wal.end.lsn);
            assert_eq!(found, Some(ends[1]).filter(|end| *end >= lsn));

            let mut local = until(lsn);
            local.resize(SEGMENT, 0);
            fs::write(directory.path().join(name.as_str()), local).expect("a segment");
            let fetched = standby::extend_from_streamed(&repository, 7, &name, timeline, &to).await;
            assert_eq!(
                (fetched.expect("a fetch"), to.exists()),
                (is_extended, is_extended)
            );
        }
    }
}
