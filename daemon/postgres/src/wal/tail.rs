//! Changes the end of a sealed server's WAL: appends what another member has beyond it, or erases an
//! incomplete record.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;

use cluster_backup::wal::wal_reader::{self, Next};
use cluster_core::base::wal::tail::WalTail;
use cluster_core::{Lsn, TimelineId};
use cluster_host::wal::{SegmentName, segments_in};
use nix::sys::signal::Signal;

use crate::server::processes;
use crate::supervisor::ServerProcess;
use crate::{Error, Postgres, WalDir, durable_file};

/// The most WAL in one reply to another member, in bytes. It divides every segment size.
const CHUNK_BYTES: u64 = 1 << 20;

impl Postgres {
    /// The first bytes of `tail`. They are flushed first: no member may have WAL that its writer can
    /// still lose.
    pub async fn read_wal(&self, tail: WalTail) -> Result<Vec<u8>, Error> {
        let size = self.control().segment_bytes().await?;
        let path = self.wal().segments(tail.timeline, size).path(tail.from);
        let length = tail
            .from
            .bytes_behind(tail.until)
            .min(CHUNK_BYTES - tail.from.0 % CHUNK_BYTES);
        durable_file::blocking(move || {
            let mut bytes = vec![0; length as usize];
            File::open(&path)
                .and_then(|file| {
                    file.sync_data()?;
                    file.read_exact_at(&mut bytes, tail.from.0 % size)
                })
                .map_err(Error::file("read", &path))?;
            Ok(bytes)
        })
        .await?
    }

    /// Appends `bytes`, the content of `tail`, to the WAL of a detached standby that ends where they begin.
    ///
    /// Each segment is flushed before it appears, and they appear in order. Recovery therefore replays
    /// only durable WAL, and validates it like any other.
    pub async fn append_wal(&self, tail: WalTail, bytes: Vec<u8>) -> Result<(), Error> {
        let size = self.control().segment_bytes().await?;
        let (segments, owner) = (self.wal().segments(tail.timeline, size), self.owner());
        let written = durable_file::blocking(move || {
            let (mut at, mut rest) = (tail.from, &bytes[..]);
            while !rest.is_empty() {
                let (path, offset) = (segments.path(at), (at.0 % size) as usize);
                let (part, later) = rest.split_at(rest.len().min(size as usize - offset));
                let mut content = vec![0; size as usize];
                if offset > 0 {
                    File::open(&path)
                        .and_then(|file| file.read_exact_at(&mut content[..offset], 0))
                        .map_err(Error::file("read", &path))?;
                }
                content[offset..][..part.len()].copy_from_slice(part);
                durable_file::write(&path, &content, owner)?;
                (at, rest) = (Lsn(at.0 + part.len() as u64), later);
            }
            Ok(())
        })
        .await;
        self.inner.observer.lock().await.forget_end_of_wal();
        // Otherwise recovery looks for new WAL only after `wal_retrieve_retry_interval`.
        if let ServerProcess::Running { pid, .. } = self.postmaster().process().await?
            && let Some((startup, _)) = processes::startup_sleep_count(pid)
        {
            processes::signal(startup, Signal::SIGHUP);
        }
        written?
    }

    /// What the files of `timeline` contain after the record that ends at `end`.
    pub async fn wal_after(&self, timeline: TimelineId, end: Lsn) -> Result<Next, Error> {
        let segments = self
            .wal()
            .segments(timeline, self.control().segment_bytes().await?);
        let path = segments.path(end);
        durable_file::blocking(move || wal_reader::after(&segments, end))
            .await?
            .map_err(Error::file("read", &path))
    }

    /// Erases what a stopped server has after its last complete record, which ends at `end`.
    pub async fn erase_torn_record(&self, timeline: TimelineId, end: Lsn) -> Result<(), Error> {
        let _lock = self.inner.change_lock.lock().await;
        self.postmaster().require_stopped().await?;
        let (postgres, size) = (self.clone(), self.control().segment_bytes().await?);
        durable_file::blocking(move || postgres.wal().truncate_at(timeline, end, size)).await?
    }
}

impl WalDir {
    /// Erases the WAL of a timeline after `end`. The last segment goes first, so that an interruption
    /// leaves no gap.
    pub(crate) fn truncate_at(
        &self,
        timeline: TimelineId,
        end: Lsn,
        segment_bytes: u64,
    ) -> Result<(), Error> {
        let wal = self.path();
        let first = SegmentName::at(timeline, end, segment_bytes);
        let kept = end.0 % segment_bytes;
        for name in self.segments_from(first)?.iter().rev() {
            let path = name.path_in(&wal);
            if *name != first || kept == 0 {
                fs::remove_file(&path).map_err(Error::file("remove", &path))?;
                continue;
            }
            // Zero the rest, as in a segment that PostgreSQL has not filled yet.
            let zero = || -> io::Result<()> {
                let segment = fs::OpenOptions::new().write(true).open(&path)?;
                segment.write_all_at(&vec![0; (segment_bytes - kept) as usize], kept)?;
                segment.sync_all()
            };
            zero().map_err(Error::file("write", &path))?;
        }
        durable_file::sync(&wal)
    }

    /// The sorted names of the segments in `pg_wal` on the timeline of `first`, starting at
    /// `first`.
    pub(crate) fn segments_from(&self, first: SegmentName) -> Result<Vec<SegmentName>, Error> {
        let wal = self.path();
        let mut names = segments_in(&wal).map_err(Error::file("list", &wal))?;
        names.retain(|name| name.timeline == first.timeline && *name >= first);
        Ok(names)
    }
}
