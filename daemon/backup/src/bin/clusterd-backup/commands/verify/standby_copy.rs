//! Copies a running standby on this host, with its tablespaces and all the WAL that it has received.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context, Result};
use cluster_backup::format::limits::RecordedSettings;
use cluster_backup::format::lineage::{Segment, SegmentSize};
use cluster_backup::format::names::WalName;
use cluster_backup::format::tablespaces::TABLESPACES;
use cluster_backup::unpack::tablespaces;
use cluster_backup::wal::archive::SegmentHeader;
use cluster_core::TimelineId;
use cluster_core::features::restore::state::tablespace::mapping;
use cluster_host::{files, installation};
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::AsyncReadExt as _;
use tokio::process::Command;

use crate::tool::require_success;

/// The standby to copy. It is only read.
#[derive(clap::Args)]
pub struct Standby {
    /// Copy the standby with this data directory.
    #[arg(long)]
    data_dir: PathBuf,
    /// Connect to it with this connection string.
    #[arg(long, value_name = "CONNINFO")]
    server: String,
}

impl Standby {
    /// Its major version.
    pub fn major(&self) -> Result<u32> {
        Ok(installation::data_major(&self.data_dir)?)
    }

    /// The size of its data directory and tablespaces.
    pub fn bytes(&self) -> Result<u64> {
        let directories = tablespaces::linked(&self.data_dir)?.into_values();
        let all = directories.chain([self.data_dir.clone()]);
        Ok(all.map(|directory| files::bytes_below(&directory)).sum())
    }

    /// Makes the copy, and returns the last timeline in its WAL.
    pub async fn copy_into(&self, bin_dir: &Path, copy: &Path) -> Result<TimelineId> {
        self.base_backup(bin_dir, copy).await?;
        let size = SegmentSize::new(RecordedSettings::read(copy)?.segment_bytes.into());
        let size = size.context("invalid WAL segment size in pg_control")?;
        let (from, to) = (self.data_dir.join("pg_wal"), copy.join("pg_wal"));
        let copied = copy_received_wal(&from, &to, size).await;
        copied.context("could not copy the WAL of the standby")
    }

    async fn base_backup(&self, bin_dir: &Path, copy: &Path) -> Result<()> {
        let mut command = Command::new(bin_dir.join("pg_basebackup"));
        command.arg("--dbname").arg(&self.server);
        command.arg("--pgdata").arg(copy);
        command.args(["--wal-method=stream", "--checkpoint=fast", "--no-manifest"]);
        command.args(["--label=drill", "--no-password"]);
        // A tablespace that is created meanwhile fails the backup, because its location is in use.
        for (oid, location) in tablespaces::linked(&self.data_dir)? {
            let relocated = copy.join(TABLESPACES).join(oid);
            command.arg("--tablespace-mapping");
            command.arg(mapping(&location, &relocated));
        }
        // These could direct it to another server.
        command.env_remove("PGHOSTADDR").env_remove("PGSERVICE");
        command.stdin(Stdio::null()).stdout(Stdio::null());
        let child = command.stderr(Stdio::piped()).process_group(0).spawn();
        let child = child.context("could not run pg_basebackup")?;
        let mut group = ProcessGroup(child.id().and_then(|id| Pid::from_raw(id.cast_signed())));
        let result = child.wait_with_output().await?;
        group.0.take();
        require_success("pg_basebackup", &result)
    }
}

/// Kills a process group when it is dropped. The WAL streamer of `pg_basebackup` would outlive its
/// parent, and keep its replication slot.
struct ProcessGroup(Option<Pid>);

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        if let Some(leader) = self.0 {
            // It may have exited already.
            let _ = kill_process_group(leader, Signal::KILL);
        }
    }
}

/// A base backup has only the WAL that makes it consistent. This adds what the standby has received
/// beyond that, which a promotion would have to replay. Returns the timeline of the last segment.
async fn copy_received_wal(from: &Path, to: &Path, size: SegmentSize) -> Result<TimelineId> {
    let last = segments(to, size)?.into_iter().max();
    let last = last.context("the base backup contains no WAL")?;
    let newest = segments(from, size)?.into_iter().map(|found| found.number);
    let temporary = to.join("clusterd-received");
    for number in last.number..=newest.max().unwrap_or(0) {
        let name = size.name(Segment { number, ..last });
        match tokio::fs::copy(from.join(&name), &temporary).await {
            Err(error) if error.kind() == ErrorKind::NotFound => break,
            copied => copied?,
        };
        let mut head = [0; SegmentHeader::BYTES];
        let mut file = tokio::fs::File::open(&temporary).await?;
        file.read_exact(&mut head).await?;
        // A recycled segment still has the header of its previous position.
        if SegmentHeader::parse(&head).is_none_or(|header| header.begin != size.begin(number).0) {
            tokio::fs::remove_file(&temporary).await?;
            break;
        }
        tokio::fs::rename(&temporary, to.join(name)).await?;
    }
    Ok(last.timeline)
}

fn segments(directory: &Path, size: SegmentSize) -> Result<Vec<Segment>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(directory)? {
        let name = WalName::parse(&entry?.file_name().to_string_lossy()).ok();
        let name = name.filter(WalName::is_segment);
        found.extend(name.and_then(|name| size.segment(&name)));
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn received_wal_is_copied_up_to_the_first_recycled_segment() {
        let size = SegmentSize::new(1 << 20).unwrap();
        let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let timeline = TimelineId(3);
        let name = |number| size.name(Segment { timeline, number });
        let write = |directory: &Path, number, position, content| {
            let mut bytes = vec![content; 100];
            bytes[2..4].copy_from_slice(&2_u16.to_le_bytes());
            bytes[8..16].copy_from_slice(&size.begin(position).0.to_le_bytes());
            std::fs::write(directory.join(name(number)), bytes).unwrap();
        };
        write(to.path(), 5, 5, 1_u8);
        for (number, position) in [(4, 4), (5, 5), (6, 6), (7, 2)] {
            write(from.path(), number, position, 9);
        }
        let copied = copy_received_wal(from.path(), to.path(), size).await;
        assert_eq!(copied.unwrap(), timeline);
        assert_eq!(std::fs::read_dir(to.path()).unwrap().count(), 2);
        for number in [5, 6] {
            assert_eq!(std::fs::read(to.path().join(name(number))).unwrap()[99], 9);
        }
    }
}
