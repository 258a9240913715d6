//! Removes the preallocated and recycled segments of a timeline that is about to end.
//!
//! PostgreSQL does that itself when it changes the timeline, but with an fsync for each file, and before
//! it accepts a write. There are as many files as fit in `max_wal_size`.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::time::Duration;

use cluster_core::{Lsn, WalEnd};
use cluster_host::wal::{SegmentName, segments_in};
use rustix::process::{Resource, getrlimit};

use crate::{Error, Postgres, WalDir, durable_file};

/// Freeing the blocks waits this long, so that it does not compete with the change of primary.
const RELEASE_DELAY: Duration = Duration::from_secs(1);
/// The removed files may take one in this many of the daemon's descriptors.
const DESCRIPTOR_SHARE: u64 = 8;

impl Postgres {
    /// Removes the unwritten segments after `end`. The server must have no source of WAL. A failure is
    /// only logged, because PostgreSQL removes what is left.
    pub async fn remove_unused_segments(&self, end: WalEnd) {
        let wal = self.wal().clone();
        let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        let max_open = (limit / DESCRIPTOR_SHARE) as usize;
        let removed = durable_file::blocking(move || wal.unlink_unused(end, max_open));
        match removed.await.flatten() {
            Ok(files) => drop(tokio::spawn(async move {
                tokio::time::sleep(RELEASE_DELAY).await;
                tokio::task::spawn_blocking(move || drop(files));
            })),
            Err(error) => tracing::debug!(%error, "could not remove the unused WAL segments"),
        }
    }
}

impl WalDir {
    /// Returns up to `max_open` of the files. Unlinking an open file leaves the slow part to its closing.
    fn unlink_unused(&self, end: WalEnd, max_open: usize) -> Result<Vec<File>, Error> {
        let mut names = segments_in(&self.path).map_err(Error::file("list", &self.path))?;
        names.retain(|name| name.timeline == end.timeline);
        names.sort_unstable();
        let mut unlinked = Vec::new();
        for name in names.into_iter().rev() {
            let path = name.path_in(&self.path);
            let is_unused = |file: &File| -> io::Result<bool> {
                let bytes = file.metadata()?.len();
                Ok(!is_written(file, name, bytes)? && name.start(bytes) > Some(end.lsn))
            };
            let file = File::open(&path).map_err(Error::file("open", &path))?;
            if !is_unused(&file).map_err(Error::file("read", &path))? {
                break;
            }
            fs::remove_file(&path).map_err(Error::file("remove", &path))?;
            unlinked.extend((unlinked.len() < max_open).then_some(file));
        }
        Ok(unlinked)
    }
}

/// Whether the address in a segment's first page matches its file name. A recycled segment has an
/// older one.
pub(crate) fn is_written(file: &File, name: SegmentName, segment_bytes: u64) -> io::Result<bool> {
    let mut address = [0; 8];
    // xlp_magic u16, xlp_info u16, xlp_tli u32, xlp_pageaddr u64 (xlog_internal.h).
    file.read_exact_at(&mut address, 8)?;
    Ok(name.start(segment_bytes) == Some(Lsn(u64::from_ne_bytes(address))))
}

#[cfg(test)]
mod tests {
    use cluster_core::TimelineId;

    use super::*;
    use crate::Owner;

    const SEGMENT: u64 = 1 << 20;

    #[test]
    fn only_unwritten_segments_after_the_end_of_the_timeline_are_removed() {
        let directory = tempfile::tempdir().expect("a directory");
        let owner = Owner {
            uid: 0,
            gid: 0,
            is_other_user: false,
        };
        let wal = WalDir::new(directory.path(), owner);
        let mut expected = Vec::new();
        // The timeline, the segment, the segment that its header names, and whether it stays.
        for (timeline, segment, header, stays) in [
            (2, 8, 1, true),
            (3, 4, 4, true),
            (3, 5, 1, true),
            (3, 6, 6, true),
            (3, 7, 2, false),
            (3, 8, 0, false),
            (4, 8, 1, true),
        ] {
            let name = SegmentName::at(TimelineId(timeline), Lsn(segment * SEGMENT), SEGMENT);
            let file = File::create(name.path_in(directory.path())).expect("created");
            file.set_len(SEGMENT).expect("extended");
            file.write_all_at(&u64::to_ne_bytes(header * SEGMENT), 8)
                .expect("written");
            expected.extend(stays.then_some(name));
        }
        let end = |segment| WalEnd {
            timeline: TimelineId(3),
            lsn: Lsn(segment * SEGMENT),
        };
        assert!(wal.unlink_unused(end(8), 1).expect("read").is_empty());
        assert_eq!(wal.unlink_unused(end(5), 1).expect("removed").len(), 1);
        let mut left = segments_in(directory.path()).expect("listed");
        left.sort();
        assert_eq!(left, expected);
    }
}
