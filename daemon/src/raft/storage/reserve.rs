//! Disk space held back for the Raft log, so that a member can vote and seal on a full volume.
//!
//! The reserve consists of several files. That reserves inodes too, and it can be released a little
//! at a time: whatever filled the volume would otherwise take all of it before Raft needs any.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use cluster_host::disk_space::FreeSpace;
use cluster_host::files;
use rustix::fs::FallocateFlags;
use rustix::io::Errno;

/// The minimum free space in bytes, in addition to twice the batch size. sled writes 512 KiB
/// segments and may need several for one batch.
pub(super) const MIN_FREE_BYTES: u64 = 4 * 1024 * 1024;
const FILES: usize = 16;
const FILE_BYTES: usize = 1 << 20;
/// Files that only a write to the Raft log may release.
const KEPT_FOR_RAFT: usize = 10;
/// Sealing and promoting replace a few small files.
const MIN_INODES: u64 = 4;

/// The reserve of one Raft directory.
#[derive(Clone, Debug)]
pub struct Reserve {
    directory: PathBuf,
}

impl Reserve {
    /// Does not access the disk.
    pub fn in_directory(raft_dir: &Path) -> Reserve {
        Reserve {
            directory: raft_dir.join("reserve"),
        }
    }

    fn files(&self) -> impl DoubleEndedIterator<Item = PathBuf> + ExactSizeIterator {
        (0..FILES).map(|number| self.directory.join(number.to_string()))
    }

    /// Releases files until `bytes` are free or none is left.
    pub(crate) fn release_for_raft(&self, bytes: u64) {
        self.release(bytes, 0);
    }

    /// Releases enough for the member's small state and configuration files.
    pub fn release_for_state_files(&self) {
        self.release(FILE_BYTES as u64 / 2, KEPT_FOR_RAFT);
    }

    /// Errors are left to the write that follows.
    fn release(&self, bytes: u64, keep: usize) {
        for file in self.files().skip(keep).rev() {
            let free = FreeSpace::of(&self.directory);
            if !free.is_ok_and(|free| free.bytes < bytes || free.inodes < MIN_INODES) {
                return;
            }
            if fs::remove_file(&file).is_ok() {
                tracing::warn!(path = %file.display(), "state volume is full; released reserved space");
                // Journaling file systems reuse the blocks only after the removal is committed.
                let _ = files::sync_parent(&file);
            }
        }
    }

    /// Allocates the missing files, if that leaves enough space for Raft.
    ///
    /// # Errors
    /// The volume has too little space or too few inodes, or cannot be written.
    pub fn replenish(&self) -> io::Result<()> {
        if !self.directory.is_dir() {
            fs::create_dir(&self.directory)?;
        }
        let is_complete =
            |file: &Path| fs::metadata(file).is_ok_and(|found| found.len() == FILE_BYTES as u64);
        let missing: Vec<PathBuf> = self.files().filter(|file| !is_complete(file)).collect();
        let bytes = MIN_FREE_BYTES + ((missing.len() + 1) * FILE_BYTES) as u64;
        let inodes = 2 * MIN_INODES + missing.len() as u64;
        let free = FreeSpace::of(&self.directory)?;
        let shortage = if free.bytes < bytes {
            format!(
                "out of disk space ({} MiB free, {} MiB needed)",
                free.bytes >> 20,
                bytes >> 20
            )
        } else if free.inodes < inodes {
            format!("out of inodes ({} free, {inodes} needed)", free.inodes)
        } else {
            return missing.iter().try_for_each(|file| allocate(file));
        };
        let left = ((FILES - missing.len()) * FILE_BYTES) >> 20;
        let message = format!("{shortage}; {left} MiB of reserved space left");
        Err(io::Error::new(io::ErrorKind::StorageFull, message))
    }
}

fn allocate(path: &Path) -> io::Result<()> {
    let mut file = File::create(path)?;
    match rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, FILE_BYTES as u64) {
        Ok(()) | Err(Errno::OPNOTSUPP) => {}
        Err(error) => return Err(error.into()),
    }
    // Some file systems cannot preallocate, or only pretend to. Random data defeats compression.
    if std::os::unix::fs::MetadataExt::blocks(&file.metadata()?) * 512 < FILE_BYTES as u64 {
        let mut data = vec![0_u8; FILE_BYTES];
        rand::fill(&mut data[..]);
        file.write_all(&data)?;
    }
    Ok(())
}
