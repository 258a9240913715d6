//! Compresses WAL files for upload, within a memory budget for the whole process.
//!
//! A file is stored in one request, so it is held in memory, and its compressed size is not known in
//! advance. It reserves as much as the previous file needed. If that is too little and the budget is
//! used up, it starts again with the worst case, because waiting with a reservation could deadlock.

use std::fs::File;
use std::io::{self, BufReader, ErrorKind, Write};
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::{Semaphore, SemaphorePermit};

use super::stale_pages::WithoutStalePages;
use crate::codec::compress::{FrameWriter, LevelChoice};
use crate::codec::encrypt::EncryptingWriter;
use crate::format::digest::HashingReader;
use crate::{Error, Recipient, Repository};

/// In bytes. A file that needs more runs alone.
const BUDGET: usize = 30 << 20;
const FRAME: usize = 1 << 20;
/// A frame before and after compression, and zstd's tables.
const WORKSPACE: usize = 3 * FRAME;

static MEMORY: Semaphore = Semaphore::const_new(BUDGET);
static PREVIOUS_BYTES: AtomicUsize = AtomicUsize::new(4 << 20);
/// A segment has too few frames to repay a comparison of its own.
static LEVEL: LevelChoice = LevelChoice::new();

/// The content of an object, and its share of the budget.
pub(super) struct Packed {
    pub content: Vec<u8>,
    pub memory: SemaphorePermit<'static>,
}

fn permits(content_bytes: usize) -> u32 {
    content_bytes.saturating_add(WORKSPACE).min(BUDGET) as u32
}

impl Write for Packed {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let held = self.memory.num_permits() as u32;
        if let more @ 1.. = permits(self.content.len() + bytes.len()).saturating_sub(held) {
            let more = MEMORY.try_acquire_many(more);
            self.memory.merge(more.map_err(|_| ErrorKind::OutOfMemory)?);
        }
        self.content.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Compresses and encrypts a file. Also returns the hash of its content.
pub(super) async fn pack(
    repository: &Repository,
    path: &Path,
    key: Option<&Recipient>,
) -> Result<(Packed, String), Error> {
    let aborted = || Error::Aborted("WAL compression");
    let failed = Error::file("read", path);
    let length = std::fs::metadata(path).map_err(&failed)?.len() as usize;
    let worst = length + length / 128 + 4096;
    let _job = repository.archivers.acquire().await;
    let mut expected = worst.min(PREVIOUS_BYTES.load(Ordering::Relaxed) * 9 / 8 + FRAME / 4);
    loop {
        let memory = MEMORY
            .acquire_many(permits(expected))
            .await
            .map_err(|_| aborted())?;
        // Capacity that is never written takes no memory.
        let to = Packed {
            content: Vec::with_capacity(worst),
            memory,
        };
        let (path, key) = (path.to_owned(), key.cloned());
        let packing = tokio::task::spawn_blocking(move || pack_into(to, &path, key.as_ref()));
        match packing.await.map_err(|_| aborted())? {
            Err(error) if error.kind() == ErrorKind::OutOfMemory && expected < worst => {
                expected = worst
            }
            outcome => return outcome.map_err(failed),
        }
    }
}

fn pack_into(to: Packed, path: &Path, key: Option<&Recipient>) -> io::Result<(Packed, String)> {
    let file = BufReader::with_capacity(64 << 10, File::open(path)?);
    let mut content = HashingReader::new(WithoutStalePages::new(file)?);
    let to = EncryptingWriter::begin(to, key)?;
    let mut frames = FrameWriter::adaptive(to, &LEVEL)?.with_frame(FRAME);
    io::copy(&mut content, &mut frames)?;
    let mut packed = frames.finish()?.finish()?;
    PREVIOUS_BYTES.store(packed.content.len(), Ordering::Relaxed);
    let unused = packed
        .memory
        .num_permits()
        .saturating_sub(packed.content.len());
    drop(packed.memory.split(unused));
    Ok((packed, content.end().hash))
}

#[cfg(test)]
mod tests {
    use ring::rand::{SecureRandom, SystemRandom};

    use super::*;

    #[tokio::test]
    async fn files_that_outgrow_their_reservations_all_finish() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut noise = vec![0; 16 << 20];
        SystemRandom::new().fill(&mut noise).unwrap();
        std::fs::write(&file, &noise).unwrap();
        let repository = Repository::open("/unused").unwrap();
        let one = || async {
            let (packed, _) = pack(&repository, file.path(), None).await.unwrap();
            assert_eq!(packed.memory.num_permits(), packed.content.len());
            assert!(zstd::decode_all(packed.content.as_slice()).unwrap() == noise);
        };
        tokio::join!(one(), one(), one());
    }
}
