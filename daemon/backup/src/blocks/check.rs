//! Verifies a backup of format 3 without writing anything.

use std::io;
use std::sync::Arc;

use cluster_core::features::scrubs::page::content_hash;

use super::BLOCK;
use super::batches::{BATCH_BYTES, Batches};
use super::frames::Decoder;
use super::merge::{IndexReader, Merge, require_complete};
use crate::format::packed::{Digest, FILE_LIST, FileList, Frame};
use crate::storage::pipeline::{corrupt, read_document};
use crate::storage::tasks::{Queue, Workers};
use crate::{Error, Manifest, Repository};

/// Checks every pack of `backup` and every block in it. Stops at the first problem.
pub async fn check_packs(repository: &Repository, backup: &Manifest) -> Result<(), Error> {
    let workers = Workers::new(repository.jobs());
    let mut checks = Queue::new(repository.requests() / 2);
    for (layer, mut index) in IndexReader::all(repository, &[backup], None)
        .into_iter()
        .enumerate()
    {
        let mut next = index.next_frame().await?;
        while let Some(pack) = next.as_ref().map(|frame| frame.at.pack) {
            let mut frames = Vec::new();
            while let Some(frame) = next.take_if(|frame| frame.at.pack == pack) {
                frames.push(frame);
                next = index.next_frame().await?;
            }
            if !checks.has_room() {
                checks.pop().await?;
            }
            let name = backup.pack_object(layer, pack);
            checks.spawn(check_pack(
                repository.clone(),
                Arc::clone(&workers),
                name,
                frames,
            ));
        }
    }
    while checks.pop().await?.is_some() {}
    Ok(())
}

async fn check_pack(
    repository: Repository,
    workers: Arc<Workers<Decoder>>,
    name: String,
    frames: Vec<Frame>,
) -> Result<(), Error> {
    let key = repository.key_of(&name).await?;
    let expected = frames.last().map_or(0, |frame| frame.at.end());
    let pack = match repository.get(&name).await? {
        Some(pack) => pack,
        // This waits for an unmounted repository, and fails for a missing object.
        None => repository.get_range(&name, 0..expected).await?,
    };
    if pack.len() as u64 != expected {
        return Err(corrupt(
            &name,
            format!("it has {} bytes, expected {expected}", pack.len()),
        ));
    }
    let checking = workers.run(move |decoder| {
        let check =
            |frame: &Frame| check_blocks(frame, decoder.decode(&pack, 0, &frame.at, key.as_ref())?);
        frames
            .iter()
            .try_for_each(check)
            .map_err(|error| corrupt(&name, error))
    });
    checking.await
}

fn check_blocks(frame: &Frame, mut content: &[u8]) -> io::Result<()> {
    for run in &frame.runs {
        let blocks = content
            .split_off(..run.bytes)
            .ok_or(io::ErrorKind::UnexpectedEof)?;
        let mut blocks = blocks.chunks(BLOCK).enumerate();
        if blocks.any(|(position, block)| run.hash(position) != Some(content_hash(block))) {
            return Err(io::Error::other(format!(
                "a block of {} does not match its hash",
                run.path
            )));
        }
    }
    Ok(())
}

/// Checks that the indexes of a chain of format 3 have every block of `backup`. Returns the number of
/// files.
pub async fn check_chain(
    repository: &Repository,
    ancestors: &[Manifest],
    backup: &Manifest,
) -> Result<usize, Error> {
    let chain: Vec<&Manifest> = ancestors.iter().chain([backup]).collect();
    let list: FileList = read_document(repository, backup, FILE_LIST).await?;
    let mut merge = Merge::open(repository, &chain, None).await?;
    let mut digest = Digest::default();
    for batch in Batches::new(&list.files, BATCH_BYTES) {
        for slice in batch {
            let file = &list.files[slice.file];
            for (number, block) in
                (slice.first_block()..).zip(merge.blocks(&file.path, slice).await?)
            {
                digest.add_block(number, block.map_or(0, |block| block.hash));
            }
            if slice.is_last {
                require_complete(backup, file, std::mem::take(&mut digest))?;
            }
        }
    }
    Ok(list.files.len())
}
