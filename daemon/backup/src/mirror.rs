//! Mirrors a repository into another one, for example off-site.
//!
//! Objects are copied unchanged, compressed and encrypted, under the same names; a name never
//! refers to different content. Dependencies are copied first, so the mirror can be restored from
//! even if copying is interrupted. Nothing is deleted: prune the mirror like any other repository.

use std::collections::BTreeSet;

use futures_util::{StreamExt, TryStreamExt};
use serde::{Deserialize, Serialize};
use tokio_util::io::SyncIoBridge;

use crate::format::names::MANIFEST;
use crate::storage::upload;
use crate::wal::partial;
use crate::{Error, Repository};

/// Enough concurrent copies to fill a link on which each takes 100 ms.
const CONCURRENCY: usize = 8;

/// The totals of one run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Copied {
    /// The number of objects copied.
    pub objects: u64,
    /// Their size as stored, in bytes.
    pub bytes: u64,
}

/// The kinds of object, in the order they are copied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    /// Needed to decrypt everything else.
    Key,
    Wal,
    BackupFile,
    /// Makes a backup visible.
    Manifest,
    /// Pins, verification reports and the audit log.
    Metadata,
}

/// Copies the objects of a database that `to` lacks.
///
/// # Errors
/// Fails if either store fails. Objects that were already copied remain.
pub async fn copy(from: &Repository, to: &Repository, database: u64) -> Result<Copied, Error> {
    let folder = database.to_string();
    let existing: BTreeSet<String> = to.list(&folder).await?.into_iter().collect();
    let source_names = from.list(&folder).await?;
    let mut missing: Vec<(Rank, &String)> = source_names
        .iter()
        .filter(|name| !existing.contains(*name) && !is_archived(name, &source_names, database))
        .filter_map(|name| Some((rank(name)?, name)))
        .collect();
    missing.sort();
    let mut copied = Copied::default();
    // Backups that have lost an object since the listing, because they are being pruned.
    let mut pruned: BTreeSet<String> = BTreeSet::new();
    for group in missing.chunk_by(|one, other| one.0 == other.0) {
        let wanted = group
            .iter()
            .map(|(_, name)| *name)
            .filter(|name| backup_of(name).is_none_or(|backup| !pruned.contains(backup)));
        let work = wanted.map(|name| async move { Ok((name, copy_object(from, to, name).await?)) });
        let work = futures_util::stream::iter(work).buffer_unordered(CONCURRENCY);
        let done: Vec<(&String, Option<u64>)> = work.try_collect().await?;
        for (name, bytes) in done {
            match bytes {
                Some(bytes) => {
                    copied.objects += 1;
                    copied.bytes += bytes;
                }
                None => pruned.extend(backup_of(name).map(str::to_owned)),
            }
        }
    }
    Ok(copied)
}

/// Copies one object and returns its size, or `None` if it no longer exists.
async fn copy_object(from: &Repository, to: &Repository, name: &str) -> Result<Option<u64>, Error> {
    let Some(size) = from.size(name).await? else {
        return Ok(None);
    };
    let reader = SyncIoBridge::new(from.reader(name).await?);
    let object = name.to_owned();
    let stored = upload::upload(to, name, size, move |mut parts| {
        let mut reader = reader;
        let failed = Error::stream("copy", &object);
        let bytes = std::io::copy(&mut reader, &mut parts).map_err(&failed)?;
        if bytes != size {
            let reason = format!("{object} ended after {bytes} of {size} bytes");
            return Err(Error::Refused(reason));
        }
        parts.finish().map_err(&failed)?;
        Ok(bytes)
    });
    stored.await.map(|(_, bytes)| Some(bytes))
}

/// `None` for objects that are not mirrored: leases and prune records.
fn rank(name: &str) -> Option<Rank> {
    match name.split('/').nth(1)? {
        "keys" => Some(Rank::Key),
        "wal" | "stream" => Some(Rank::Wal),
        "backup" if name.ends_with(MANIFEST) => Some(Rank::Manifest),
        "backup" => Some(Rank::BackupFile),
        "pin" | "verification" | "audit" => Some(Rank::Metadata),
        _ => None,
    }
}

fn backup_of(name: &str) -> Option<&str> {
    let mut parts = name.split('/').skip(1);
    (parts.next()? == "backup").then(|| parts.next())?
}

/// Whether `name` is a partial WAL chunk of a fully archived segment, and so about to be deleted.
fn is_archived(name: &str, all: &[String], database: u64) -> bool {
    let is_piece = name.split('/').nth(1) == Some("stream");
    let segment = is_piece.then(|| partial::segment_of(name)).flatten();
    segment.is_some_and(|segment| {
        let folder = format!("{}/", segment.folder(database));
        let at = all.partition_point(|name| *name < folder);
        all.get(at).is_some_and(|name| name.starts_with(&folder))
    })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn repository(dir: &tempfile::TempDir) -> Repository {
        Repository::open(&dir.path().display().to_string()).expect("opens")
    }

    async fn put(repository: &Repository, name: &str, bytes: usize) {
        let content: Vec<u8> = (0..bytes).map(|at| (at % 251) as u8).collect();
        let stored = repository.put_new(name, Bytes::from(content)).await;
        stored.expect("stored");
    }

    #[tokio::test]
    async fn copies_missing_objects_verbatim_and_only_once() {
        let (source_dir, mirror_dir) = (
            tempfile::tempdir().expect("near"),
            tempfile::tempdir().expect("far"),
        );
        let (from, to) = (repository(&source_dir), repository(&mirror_dir));
        let large = 20 << 20;
        let wanted = [
            ("7/backup/x/base.tar.zst", large),
            ("7/backup/x/manifest.json", 40),
            ("7/keys/age1qqq/age1www.age", 30),
            ("7/pin/x.json", 20),
            (
                "7/stream/00000001/000000010000000000000004/00000001-0-8-ab.zst",
                10,
            ),
            (
                "7/wal/00000001/000000010000000000000003/00000001-ab.zst",
                500,
            ),
        ];
        let left = [
            // Its segment is fully archived.
            (
                "7/stream/00000001/000000010000000000000003/00000001-0-8-ab.zst",
                10,
            ),
            ("7/lease/y.json", 10),
            ("8/backup/z/manifest.json", 10),
        ];
        for (name, bytes) in wanted.iter().chain(&left) {
            put(&from, name, *bytes).await;
        }
        let copied = copy(&from, &to, 7).await.expect("copied");
        assert_eq!(copied.objects, wanted.len() as u64);
        let names: Vec<&str> = wanted.iter().map(|(name, _)| *name).collect();
        assert_eq!(to.list("").await.expect("listed"), names);
        for name in names {
            let (source_names, existing) = (from.get(name).await, to.get(name).await);
            assert!(
                source_names.expect("read") == existing.expect("read"),
                "{name}"
            );
        }
        assert_eq!(copy(&from, &to, 7).await.expect("again"), Copied::default());
        // Deletions are not mirrored.
        from.delete("7/pin/x.json").await.expect("deleted");
        copy(&from, &to, 7).await.expect("again");
        assert!(to.get("7/pin/x.json").await.expect("read").is_some());
    }

    #[test]
    fn manifest_is_copied_after_its_dependencies() {
        let mut names = [
            "7/pin/x.json",
            "7/backup/x/manifest.json",
            "7/backup/x/base.tar.zst",
            "7/wal/00000001/000000010000000000000003/00000001-ab.zst",
            "7/keys/age1qqq/age1www.age",
        ];
        names.sort_by_key(|name| rank(name));
        let first: Vec<&str> = names
            .iter()
            .map(|name| name.split('/').nth(1).unwrap_or(""))
            .collect();
        assert_eq!(first, ["keys", "wal", "backup", "backup", "pin"]);
        assert!(names[3].ends_with(MANIFEST));
    }
}
