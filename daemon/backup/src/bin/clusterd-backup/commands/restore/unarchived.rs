//! Saves the WAL that exists only in the data directory that `--delta` replaces.

use std::fs::{self, File};
use std::io::Read;
use std::path::Path;

use anyhow::Result;
use cluster_backup::format::names::WalName;
use cluster_backup::wal::archive::SegmentHeader;
use cluster_backup::{Repository, wal};
use cluster_core::Lsn;
use cluster_host::files::{self, if_exists};
use cluster_host::wal::{history_timeline, segment_of};
use futures_util::future::try_join_all;
use jiff::Timestamp;

/// In the data directory. It has one subdirectory for each restore.
pub const DIRECTORY: &str = "clusterd-unarchived-wal";

/// The files of `pg_wal` to save. A directory elsewhere stays untouched, and needs no saving.
pub async fn find(repository: &Repository, database: u64, data: &Path) -> Result<Vec<String>> {
    let (directory, mut found) = (data.join("pg_wal"), Vec::new());
    match if_exists(directory.canonicalize())? {
        Some(real) if real.starts_with(data.canonicalize()?) => {}
        Some(_) | None => return Ok(found),
    }
    let names = files::names(&directory)?;
    let mut done = Vec::new();
    for name in &names {
        let (Some(segment), Ok(stored)) = (segment_of(name), WalName::parse(name)) else {
            continue;
        };
        let mut head = Vec::new();
        File::open(directory.join(name))?
            .take(SegmentHeader::BYTES as u64)
            .read_to_end(&mut head)?;
        let is_current = |it: SegmentHeader| {
            it.bytes > 0 && segment.start(it.bytes.into()) == Some(Lsn(it.begin))
        };
        if !SegmentHeader::parse(&head).is_some_and(is_current) {
            // It is preallocated or recycled.
            continue;
        }
        // A name is not enough: a promoted copy and its cluster can choose the same timeline.
        let is_done = directory
            .join(format!("archive_status/{name}.done"))
            .try_exists()?;
        if is_done {
            done.push(stored);
        } else {
            found.push(name.clone());
        }
    }
    for batch in done.chunks(repository.requests()) {
        let lookups = batch.iter().map(|it| wal::find(repository, database, it));
        let objects = batch.iter().zip(try_join_all(lookups).await?);
        let missing = objects.filter(|(_, object)| object.is_none());
        found.extend(missing.map(|(name, _)| name.as_str().to_owned()));
    }
    if !found.is_empty() {
        found.extend(
            names
                .into_iter()
                .filter(|it| history_timeline(it).is_some()),
        );
    }
    Ok(found)
}

/// Moves these files out of `pg_wal`, durably.
pub fn save(data: &Path, names: &[String]) -> Result<()> {
    if names.is_empty() {
        return Ok(());
    }
    let name = Timestamp::now().strftime("%Y%m%dT%H%M%S%.3fZ").to_string();
    let directory = data.join(DIRECTORY).join(&name);
    fs::create_dir_all(&directory)?;
    for name in names {
        fs::rename(data.join("pg_wal").join(name), directory.join(name))?;
    }
    directory.ancestors().take(3).try_for_each(files::sync)?;
    println!(
        "Moved the unarchived WAL to {DIRECTORY}/{name} in the data directory. Remove it when you no longer need it."
    );
    Ok(())
}
