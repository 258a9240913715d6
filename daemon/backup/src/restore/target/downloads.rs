//! Caches the WAL segments that the searches of one restore read, and fetches some in advance.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Seek as _};
use std::path::Path;
use std::sync::Arc;

use cluster_core::TimelineId;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::OnceCell;

use crate::Repository;
use crate::format::lineage::SegmentSize;
use crate::format::names::WalName;
use crate::wal::{self, partial};

/// The space that the cache takes in the temporary directory, unless one segment is larger.
const CACHE_BYTES: u64 = 96 << 20;

/// A segment and, if it has partial WAL, the timeline whose fork ends its content.
pub(super) type Key = (WalName, Option<TimelineId>);

/// `None` if the archive has no part of the segment. The file is unlinked, so a killed restore
/// leaves nothing behind.
type Download = Arc<OnceCell<Option<File>>>;

#[derive(Clone, Debug)]
pub(super) struct Downloads {
    repository: Repository,
    database: u64,
    capacity: usize,
    newest_first: Arc<Mutex<VecDeque<(Key, Download)>>>,
}

impl Downloads {
    pub fn new(repository: &Repository, database: u64, size: SegmentSize) -> Downloads {
        Downloads {
            repository: repository.clone(),
            database,
            capacity: (CACHE_BYTES / size.bytes()).clamp(1, 16) as usize,
            newest_first: Arc::default(),
        }
    }

    /// Starts to fetch as many of these segments as fit beside the two that are being read.
    pub fn prefetch(&self, keys: impl Iterator<Item = Key>) {
        for key in keys.take(self.capacity.saturating_sub(2)) {
            let (own, download) = (self.clone(), self.entry(&key));
            // After a failure, the search that needs the segment fetches it and reports the error.
            tokio::spawn(async move { drop(download.get_or_try_init(|| own.fetch(&key)).await) });
        }
    }

    /// Blocks until the segment is written to `to`. False if the archive has no part of it.
    pub fn copy(&self, key: &Key, to: &Path) -> io::Result<bool> {
        let download = self.entry(key);
        let fetched = Handle::current().block_on(download.get_or_try_init(|| self.fetch(key)))?;
        let Some(mut file) = fetched.as_ref() else {
            return Ok(false);
        };
        file.rewind()?;
        io::copy(&mut file, &mut File::create(to)?)?;
        Ok(true)
    }

    /// Forgets what a later look at the archive could find otherwise: absent and partial segments.
    pub fn retain_complete(&self) {
        let mut cached = self.newest_first.lock();
        cached.retain(|((_, along), file)| along.is_none() && matches!(file.get(), Some(Some(_))));
    }

    fn entry(&self, key: &Key) -> Download {
        let mut cached = self.newest_first.lock();
        if let Some((_, download)) = cached.iter().find(|(other, _)| other == key) {
            return Arc::clone(download);
        }
        let download = Download::default();
        cached.push_front((key.clone(), Arc::clone(&download)));
        cached.truncate(self.capacity);
        download
    }

    async fn fetch(&self, (name, along): &Key) -> io::Result<Option<File>> {
        let directory = tempfile::tempdir()?;
        let path = directory.path().join(name.as_str());
        let (repository, database) = (&self.repository, self.database);
        let found = match along {
            Some(_) => Box::pin(partial::fetch(repository, database, name, *along, &path)).await,
            None => Box::pin(wal::fetch(repository, database, name, &path)).await,
        };
        let is_found = found.map_err(io::Error::other)?;
        is_found.then(|| File::open(&path)).transpose()
    }
}
