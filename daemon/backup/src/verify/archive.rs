//! The `archive` verification level: checks that WAL is continuous from the backup to the target,
//! and reads all of it.

use cluster_core::Lsn;
use cluster_host::error_chain;
use futures_util::{FutureExt, StreamExt};
use std::io::Read;
use tokio::time::Instant;

use super::report::{Findings, Level, Measurements};
use crate::format::lineage::SegmentSize;
use crate::format::manifest::Manifest;
use crate::format::names;
use crate::format::names::WalName;
use crate::storage::pipeline;
use crate::wal::archive::{Archive, SegmentHeader};
use crate::wal::continuity;
use crate::wal::continuity::ContinuityQuery;
use crate::{Error, Repository};

/// Reads and validates every segment that recovery would read.
pub async fn verify_archive(
    repository: &Repository,
    backup: &Manifest,
    until: Option<Lsn>,
    measured: &mut Measurements,
) -> Findings {
    let began = Instant::now();
    let mut findings = Findings::new(Level::Archive);
    if let Err(error) = follow(repository, backup, until, measured, &mut findings).await {
        findings.problems.push(error_chain(&error));
    }
    findings.end(began.elapsed())
}

/// Whether the archive has every segment from the backup to the one that contains `at`. Lists the
/// archive, and reads only the timeline histories and a segment header.
///
/// # Errors
/// Fails on a store error, or if the segment size cannot be read.
pub async fn is_archived(
    repository: &Repository,
    backup: &Manifest,
    at: Lsn,
) -> Result<bool, Error> {
    let archive = Archive::read(repository, backup.database).await?;
    let Some(size) = archive.segment_size(repository).await? else {
        return Ok(false);
    };
    let query = ContinuityQuery {
        backup,
        until: Some(Lsn(at.0 + 1)),
        archived: None,
        size,
    };
    let found = continuity::follow(&archive, query);
    Ok(found.problems.is_empty() && found.last > at)
}

async fn follow(
    repository: &Repository,
    backup: &Manifest,
    until: Option<Lsn>,
    measured: &mut Measurements,
    findings: &mut Findings,
) -> Result<(), Error> {
    let archive = Archive::read(repository, backup.database).await?;
    // The listing of an unmounted repository is empty.
    crate::storage::identity::require_present(repository).await?;
    let size = archive.segment_size(repository).await;
    let size = size.inspect_err(|error| findings.fail(error));
    // Without segments, any size gives the same result.
    let size = size.ok().flatten().unwrap_or_default();
    let query = ContinuityQuery {
        backup,
        until,
        archived: None,
        size,
    };
    let found = continuity::follow(&archive, query);
    findings.problems.extend(found.problems);
    measured.segment_bytes = Some(size.bytes());
    measured.timeline = Some(found.timeline);
    measured.first = Some(found.first);
    measured.last = Some(found.last);
    let contents = found.segments.iter().flat_map(|name| {
        let objects = archive.objects.get(name).map_or(&[][..], Vec::as_slice);
        objects.iter().map(move |object| (name, object))
    });
    let contents: Vec<_> = contents.collect();
    let objects = contents.len();
    let mut read = futures_util::stream::iter(contents)
        .map(|(name, object)| {
            read(repository, backup.database, size, name, object).map(move |read| (name, read))
        })
        .buffered(repository.requests());
    let mut bytes = 0;
    findings.segments.clone_from(&found.segments);
    while let Some((name, read)) = read.next().await {
        match read {
            Ok(read) => bytes += read,
            Err(error) => {
                findings.fail(&error);
                let begin = size.segment(name).map(|it| size.begin(it.number));
                measured.last = measured.last.min(begin).filter(|last| *last >= found.first);
            }
        }
    }
    measured.bytes += bytes;
    findings.checked.push(format!(
        "{} segments of {} bytes in {objects} objects ({bytes} bytes), from {} to {} along timeline {}, \
         and {} timeline histories",
        found.segments.len(),
        size.bytes(),
        backup.start,
        found.last,
        found.timeline,
        archive.histories.len()
    ));
    Ok(())
}

/// Returns the size of an object. Fails if it is damaged or is not the expected segment.
async fn read(
    repository: &Repository,
    database: u64,
    size: SegmentSize,
    name: &WalName,
    object: &str,
) -> Result<u64, Error> {
    let expected_hash = names::hash_of(object).unwrap_or_default().to_owned();
    let failed = Error::stream("read", object);
    let read = pipeline::read_object(repository, object, Some(&expected_hash), move |content| {
        let mut head = Vec::new();
        let limit = SegmentHeader::BYTES as u64;
        let head_bytes = content.take(limit).read_to_end(&mut head);
        let head_bytes = head_bytes.map_err(&failed)? as u64;
        let rest = std::io::copy(content, &mut std::io::sink()).map_err(&failed)?;
        Ok((SegmentHeader::parse(&head), head_bytes + rest))
    });
    let (header, bytes) = read.await?;
    let begin = size
        .segment(name)
        .map(|segment| size.begin(segment.number).0);
    let reason = match header {
        None => "has an invalid WAL segment header".to_owned(),
        Some(header) if header.database != database => {
            format!("contains WAL of another database ({})", header.database)
        }
        Some(header) if Some(header.begin) != begin => {
            format!("contains WAL of another position ({})", Lsn(header.begin))
        }
        Some(_) if bytes == size.bytes() => return Ok(bytes),
        Some(_) => format!(
            "has {bytes} bytes, but the segment size is {}",
            size.bytes()
        ),
    };
    Err(Error::Refused(format!("{object} {reason}")))
}
