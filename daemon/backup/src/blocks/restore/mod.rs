//! Restores a chain directly into a data directory.
//!
//! A block is fetched only if the existing data lacks it. That makes a delta restore, and it resumes an
//! interrupted restore without any record of its progress.

mod fetch;
mod placement;
mod writer;

use std::io::{self, BufWriter, Write};
use std::sync::Arc;

use cluster_host::files::sync_parent;

use super::batches::{BATCH_BYTES, Batches};
use super::listing::{self, Content, entry_of};
use super::merge::{Merge, require_complete};
use super::{CONTROL, LABEL, LISTING, failed};
use crate::format::manifest::OWN_WAL;
use crate::format::packed::{Database, Digest, FILE_LIST, FileEntry, FileList, SUMMARY, Summary};
use crate::legacy;
use crate::progress::Meter;
use crate::storage::pipeline::{corrupt, read_document, read_file};
use crate::storage::tasks::{Queue, Workers, blocking};
use crate::unpack::tablespaces::MAP;
use crate::unpack::unpack;
use crate::{Error, Manifest, Repository};
use fetch::Fetcher;
pub use placement::Placement;
use writer::{Buffers, Compared, Writer};

/// Where the restored files came from, in uncompressed bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Transferred {
    /// From the repository. For format 3, without the backup's WAL.
    pub fetched: u64,
    /// From the destination or the donor.
    pub reused: u64,
}

/// The databases of a backup, or `None` if its format does not list them.
pub async fn databases(
    repository: &Repository,
    backup: &Manifest,
) -> Result<Option<Vec<Database>>, Error> {
    if backup.packed.is_none() {
        return Ok(None);
    }
    let summary: Summary = read_document(repository, backup, SUMMARY).await?;
    Ok(Some(summary.databases))
}

/// Restores `backup` durably. `ancestors` starts with the full backup. Backups of formats 1 and 2 are
/// downloaded completely.
///
/// # Errors
/// Fails on a store or file error, or a hash mismatch. What was written is left for the next attempt.
pub async fn restore(
    repository: &Repository,
    ancestors: &[Manifest],
    backup: &Manifest,
    placement: &Placement,
    meter: &Meter,
) -> Result<Transferred, Error> {
    if backup.packed.is_some() {
        return Box::pin(restore_layers(
            repository, ancestors, backup, placement, meter,
        ))
        .await;
    }
    let fetched = ancestors.iter().chain([backup]).map(Manifest::bytes).sum();
    meter.set_total(fetched);
    let (before, after) = (placement.clone(), placement.clone());
    blocking(move || before.clear(&FileList::default())).await?;
    let Placement {
        into, tablespaces, ..
    } = placement;
    Box::pin(legacy::blocks::assemble(
        repository,
        ancestors,
        backup,
        into,
        tablespaces,
        meter,
    ))
    .await?;
    blocking(move || after.sync()).await?;
    Ok(Transferred { fetched, reused: 0 })
}

/// Fetches and verifies what [`restore`] would fetch from a chain of format 3, and writes nothing.
pub(crate) async fn rehearse(
    repository: &Repository,
    chain: &[&Manifest],
    backup: &Manifest,
    placement: Placement,
    meter: &Meter,
) -> Result<(), Error> {
    let placement = Placement {
        donor: Some(placement.into.clone()),
        is_rehearsal: true,
        ..placement
    };
    let (_, FileList { mut files, .. }, merge) = tokio::try_join!(
        read_document::<Summary>(repository, backup, SUMMARY),
        read_document::<FileList>(repository, backup, FILE_LIST),
        Merge::open(repository, chain, None),
    )?;
    files.retain(|file| !placement.is_omitted(file));
    meter.set_total(files.iter().map(|file| file.size).sum());
    let writer = Arc::new(Writer {
        placement,
        files,
        existing: Default::default(),
        meter: meter.clone(),
    });
    let workers = Workers::new(repository.jobs());
    let name = backup.piece_object(OWN_WAL, None);
    let wal = read_file(repository, backup, backup.file(OWN_WAL)?, move |content| {
        io::copy(content, &mut io::sink()).map_err(|error| corrupt(&name, error))
    });
    let (fetched, wal) = tokio::join!(
        write_blocks(repository, backup, merge, &writer, &workers),
        Box::pin(wal),
    );
    workers.close().await;
    fetched.and(wal).map(drop)
}

async fn restore_layers(
    repository: &Repository,
    ancestors: &[Manifest],
    backup: &Manifest,
    placement: &Placement,
    meter: &Meter,
) -> Result<Transferred, Error> {
    let chain: Vec<&Manifest> = ancestors.iter().chain([backup]).collect();
    let wal = backup.file(OWN_WAL)?;
    let (summary, mut list, merge) = tokio::try_join!(
        read_document::<Summary>(repository, backup, SUMMARY),
        read_document::<FileList>(repository, backup, FILE_LIST),
        Merge::open(repository, &chain, None),
    )?;
    let control = hex::decode(&summary.control)
        .map_err(|error| corrupt(&backup.piece_object(SUMMARY, None), error))?;
    list.files
        .retain(|file| !placement.keep.contains(&file.path));
    let preparing = placement.clone();
    let (mut existing, mut files) =
        blocking(move || Ok((preparing.prepare(&list)?, list.files))).await?;
    let omitted: Vec<FileEntry> = files
        .extract_if(.., |file| placement.is_omitted(file))
        .collect();
    let total: u64 = files.iter().map(|file| file.size).sum();
    let released = &chain[..chain.partition_point(|it| it.packed.is_none())];
    let released_bytes: u64 = released.iter().map(|it| it.bytes()).sum();
    meter.set_total(released_bytes + total + wal.bytes);
    let Placement {
        into, tablespaces, ..
    } = placement;
    if !released.is_empty() {
        let entry = |file: &FileEntry| {
            (
                file.path.clone(),
                Content {
                    size: file.size,
                    crc: file.crc,
                },
            )
        };
        let listed = Arc::new(files.iter().map(entry).collect());
        Box::pin(legacy::blocks::write_chain(
            repository, released, &listed, into, meter,
        ))
        .await?;
        existing.extend(listed.keys().cloned());
    }

    let writer = Arc::new(Writer {
        placement: placement.clone(),
        files,
        existing,
        meter: meter.clone(),
    });
    let workers = Workers::new(repository.jobs());
    // Nothing may still be writing when the caller handles an error.
    let (fetched, unpacked) = tokio::join!(
        write_blocks(repository, backup, merge, &writer, &workers),
        Box::pin(unpack(repository, backup, into, tablespaces, wal, meter)),
    );
    workers.close().await;
    let (fetched, ()) = (fetched?, unpacked?);
    blocking(move || complete(&writer, &omitted, &summary, &control)).await?;
    let reused = if released.is_empty() {
        total.saturating_sub(fetched)
    } else {
        0
    };
    Ok(Transferred {
        fetched: released_bytes + fetched,
        reused,
    })
}

/// Returns the bytes of the blocks that were fetched.
async fn write_blocks(
    repository: &Repository,
    backup: &Manifest,
    mut merge: Merge,
    writer: &Arc<Writer>,
    workers: &Arc<Workers<Buffers>>,
) -> Result<u64, Error> {
    let mut fetcher = Fetcher::new(repository, writer, workers);
    let mut batches = Batches::new(&writer.files, BATCH_BYTES);
    // Comparisons wait for a worker behind the fetched ranges, so enough must be queued to plan the
    // next round of requests.
    let mut comparisons: Queue<Vec<Compared>> = Queue::new(4 * repository.requests());
    let (mut fetched, mut file_digest) = (0, Digest::default());
    loop {
        while comparisons.has_room()
            && let Some(slices) = batches.next()
        {
            let mut batch = Vec::new();
            for slice in slices {
                batch.push((
                    slice,
                    merge.blocks(&writer.files[slice.file].path, slice).await?,
                ));
            }
            let writer = Arc::clone(writer);
            comparisons.spawn(Arc::clone(workers).run(move |buffers| {
                batch
                    .into_iter()
                    .map(|(slice, blocks)| writer.compare(slice, blocks, buffers))
                    .collect()
            }));
        }
        let Some(batch) = comparisons.pop().await? else {
            return fetcher.finish().await.map(|()| fetched);
        };
        for Compared {
            slice,
            missing,
            digest,
        } in batch
        {
            file_digest.merge(digest);
            if slice.is_last {
                require_complete(
                    backup,
                    &writer.files[slice.file],
                    std::mem::take(&mut file_digest),
                )?;
            }
            let bytes = writer::bytes(&missing);
            fetched += bytes;
            writer.meter.add(slice.bytes.saturating_sub(bytes));
            fetcher.add(missing).await?;
        }
    }
}

/// Writes the files that describe the backup, and `pg_control` once all others are durable.
fn complete(
    writer: &Writer,
    omitted: &[FileEntry],
    summary: &Summary,
    control: &[u8],
) -> Result<(), Error> {
    let placement = &writer.placement;
    let mut own = vec![entry_of(CONTROL, control)];
    for (name, text) in [(LABEL, &summary.label), (MAP, &summary.tablespace_map)] {
        let entry = entry_of(name, text.as_bytes());
        placement.write(&entry, |mut file| file.write_all(text.as_bytes()))?;
        own.push(entry);
    }
    let files = own.iter().chain(&writer.files).map(|file| (file, true));
    let files = files.chain(omitted.iter().map(|file| (file, false)));
    placement.write(&entry_of(LISTING, &[]), |file| {
        listing::write(BufWriter::new(file), files, &summary.wal_ranges)
    })?;
    placement.sync()?;
    placement.write(&own[0], |mut file| -> io::Result<()> {
        file.write_all(control)?;
        file.sync_all()
    })?;
    sync_parent(&placement.into.join(CONTROL)).map_err(failed("sync", &placement.into))
}
