//! The store mark: a write counter kept outside sled to detect a Raft store that was rolled back,
//! for example from a copied directory or a disk image.
//!
//! Every durable batch increments `sequence`. The mark file is written after the batch is durable
//! and before it is acknowledged, so it is never ahead of an intact store. It is fsynced only on
//! open and every 64 batches, which saves votes and appends a second fsync. A power failure may
//! leave it behind the store, which is harmless, and a manual rollback happens long after the
//! kernel has written it.
//!
//! Peers also remember the mark, which detects a rollback of both files together.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use cluster_host::files;

/// The number of batches between fsyncs of the mark file.
pub const SYNC_EVERY_BATCHES: u64 = 64;

const SLOT: u64 = 512;
const LENGTH: usize = 28;

/// The progress of a store. Compare marks with [`StoreMark::contradicts`], never with `<`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct StoreMark {
    /// How many times the store has been opened.
    pub boot: u64,
    /// A random number chosen on each open.
    pub nonce: u64,
    /// The number of durable batches since the store was created.
    pub sequence: u64,
}

impl std::fmt::Display for StoreMark {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "write {} (start {}, nonce {:016x})",
            self.sequence, self.boot, self.nonce
        )
    }
}

impl StoreMark {
    /// Whether `self`, a mark seen earlier by a peer, proves that the store was rolled back.
    /// `opened_at` is the store's mark when it was opened, and `now` its current mark.
    pub fn contradicts(self, opened_at: StoreMark, now: StoreMark) -> bool {
        if self.boot == 0 {
            return false;
        }
        if self.boot == now.boot {
            return self.nonce != now.nonce || self.sequence > now.sequence;
        }
        self.boot > now.boot || self.sequence > opened_at.sequence
    }

    /// Whether `self` is a later mark of the same store than `other`.
    pub fn is_later_than(self, other: StoreMark) -> bool {
        (self.boot, self.sequence) > (other.boot, other.sequence)
    }
}

/// The mark file. Its two slots are written alternately, so that one survives a torn write.
#[derive(Debug)]
pub struct MarkFile {
    file: File,
}

impl MarkFile {
    /// Creates the file with a zero mark, atomically and durably.
    pub fn create(path: &Path) -> io::Result<MarkFile> {
        let temporary = path.with_extension("new");
        let file = OpenOptions::new()
            .create(true)
            .truncate(true)
            .read(true)
            .write(true)
            .open(&temporary)?;
        file.set_len(2 * SLOT)?;
        let made = MarkFile { file };
        made.write(StoreMark::default())?;
        made.file.sync_all()?;
        fs::rename(&temporary, path)?;
        files::sync_parent(path)?;
        Ok(made)
    }

    /// Opens the file. The mark is `None` if neither slot is valid.
    pub fn open(path: &Path) -> io::Result<(MarkFile, Option<StoreMark>)> {
        let file = OpenOptions::new().read(true).write(true).open(path)?;
        let slots = [read_slot(&file, 0), read_slot(&file, SLOT)];
        let newest = slots
            .into_iter()
            .flatten()
            .max_by_key(|mark| (mark.boot, mark.sequence));
        Ok((MarkFile { file }, newest))
    }

    /// Writes `mark` without fsync: it survives a process crash but not a power failure.
    pub fn write(&self, mark: StoreMark) -> io::Result<()> {
        let mut bytes = [0u8; LENGTH];
        bytes[4..12].copy_from_slice(&mark.boot.to_be_bytes());
        bytes[12..20].copy_from_slice(&mark.nonce.to_be_bytes());
        bytes[20..28].copy_from_slice(&mark.sequence.to_be_bytes());
        let sum = crc32fast::hash(&bytes[4..]);
        bytes[..4].copy_from_slice(&sum.to_be_bytes());
        self.file.write_all_at(&bytes, (mark.sequence % 2) * SLOT)
    }

    /// Fsyncs the file.
    pub fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }
}

fn read_slot(file: &File, at: u64) -> Option<StoreMark> {
    let mut bytes = [0u8; LENGTH];
    file.read_exact_at(&mut bytes, at).ok()?;
    let number = |from: usize| {
        let mut eight = [0u8; 8];
        eight.copy_from_slice(&bytes[from..from + 8]);
        u64::from_be_bytes(eight)
    };
    let sum = u32::from_be_bytes([bytes[0], bytes[1], bytes[2], bytes[3]]);
    (sum == crc32fast::hash(&bytes[4..])).then(|| StoreMark {
        boot: number(4),
        nonce: number(12),
        sequence: number(20),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mark(boot: u64, nonce: u64, sequence: u64) -> StoreMark {
        StoreMark {
            boot,
            nonce,
            sequence,
        }
    }

    #[test]
    fn store_that_only_advanced_is_trusted() {
        let opened = mark(8, 80, 150);
        for seen in [
            mark(0, 0, 0),
            mark(7, 70, 150),
            mark(7, 70, 20),
            mark(8, 80, 160),
        ] {
            assert!(!seen.contradicts(opened, mark(8, 80, 160)), "{seen:?}");
        }
    }

    #[test]
    fn rolled_back_store_is_detected_despite_later_writes() {
        let opened = mark(8, 80, 100);
        let now = mark(8, 80, 5000);
        assert!(
            mark(7, 70, 150).contradicts(opened, now),
            "copied during boot 7"
        );
        assert!(
            mark(8, 81, 120).contradicts(opened, now),
            "copied before another boot 8"
        );
        assert!(
            mark(9, 90, 120).contradicts(opened, now),
            "copied before boot 9"
        );
        assert!(mark(8, 80, 5001).contradicts(opened, now));
    }

    #[test]
    fn torn_slot_falls_back_to_the_other_slot() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("mark");
        let file = MarkFile::create(&path).unwrap();
        file.write(mark(1, 5, 1)).unwrap();
        file.write(mark(1, 5, 2)).unwrap();
        assert_eq!(MarkFile::open(&path).unwrap().1, Some(mark(1, 5, 2)));
        file.file.write_all_at(&[0xff; 3], 10).unwrap();
        assert_eq!(MarkFile::open(&path).unwrap().1, Some(mark(1, 5, 1)));
    }
}
