//! Another repository as a copy of the first, for example one far away.
//!
//! Objects are taken as they are, compressed and encrypted, under their names, which never stand for another content. What
//! others need is copied before them: whatever interrupts it, what is there can be restored. Nothing is ever deleted; the
//! copy is pruned like any repository.

use std::collections::BTreeSet;

use futures_util::{StreamExt, TryStreamExt};
use serde::{Deserialize, Serialize};
use tokio_util::io::SyncIoBridge;

use crate::names::MANIFEST;
use crate::{Error, Repository, stream, streams, upload};

/// So many objects are under way at once. Judgement: enough to fill a line over which each takes a tenth of a second.
const AT_ONCE: usize = 8;

/// What was done.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Copied {
    /// How many were missing there.
    pub objects: u64,
    /// As they are stored.
    pub bytes: u64,
}

/// What an object is to others; in this order they are copied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    /// Without it nothing can be read.
    Key,
    Wal,
    OfBackup,
    /// With it a backup exists.
    Manifest,
    /// Pins, and what verifications have found.
    Note,
}

/// Copies everything of a database that is missing there.
///
/// # Errors
/// Either store. What was copied until then stays.
pub async fn copy(from: &Repository, to: &Repository, database: u64) -> Result<Copied, Error> {
    let folder = database.to_string();
    let there: BTreeSet<String> = to.list(&folder).await?.into_iter().collect();
    let here = from.list(&folder).await?;
    let mut missing: Vec<(Rank, &String)> = here
        .iter()
        .filter(|name| !there.contains(*name) && !is_archived(name, &here, database))
        .filter_map(|name| Some((rank(name)?, name)))
        .collect();
    missing.sort();
    let mut copied = Copied::default();
    // Backups that are being pruned here: something of them was gone already.
    let mut gone: BTreeSet<String> = BTreeSet::new();
    for group in missing.chunk_by(|one, other| one.0 == other.0) {
        let wanted = group
            .iter()
            .map(|(_, name)| *name)
            .filter(|name| backup_of(name).is_none_or(|backup| !gone.contains(backup)));
        let work = wanted.map(|name| async move { Ok((name, one(from, to, name).await?)) });
        let work = futures_util::stream::iter(work).buffer_unordered(AT_ONCE);
        let done: Vec<(&String, Option<u64>)> = work.try_collect().await?;
        for (name, bytes) in done {
            match bytes {
                Some(bytes) => {
                    copied.objects += 1;
                    copied.bytes += bytes;
                }
                None => gone.extend(backup_of(name).map(str::to_owned)),
            }
        }
    }
    Ok(copied)
}

/// One object; its bytes, none when it is not there any more.
async fn one(from: &Repository, to: &Repository, name: &str) -> Result<Option<u64>, Error> {
    let Some(size) = from.size(name).await? else {
        return Ok(None);
    };
    let reader = SyncIoBridge::new(from.reader(name).await?);
    let object = name.to_owned();
    let stored = upload::upload(to, name, size, move |mut parts| {
        let mut reader = reader;
        let failed = streams::broken("copy", &object);
        let bytes = std::io::copy(&mut reader, &mut parts).map_err(&failed)?;
        if bytes != size {
            let why = format!("{object} ended after {bytes} of {size} bytes");
            return Err(Error::Refused(why));
        }
        parts.finish().map_err(&failed)?;
        Ok(bytes)
    });
    stored.await.map(|(_, bytes)| Some(bytes))
}

/// None of what is only for here and now: leases of running restores, notes of prunings.
fn rank(name: &str) -> Option<Rank> {
    match name.split('/').nth(1)? {
        "keys" => Some(Rank::Key),
        "wal" | "stream" => Some(Rank::Wal),
        "backup" if name.ends_with(MANIFEST) => Some(Rank::Manifest),
        "backup" => Some(Rank::OfBackup),
        "pin" | "verification" => Some(Rank::Note),
        _ => None,
    }
}

fn backup_of(name: &str) -> Option<&str> {
    let mut parts = name.split('/').skip(1);
    (parts.next()? == "backup").then(|| parts.next())?
}

/// A piece of a segment that is there as a whole, and so about to be deleted.
fn is_archived(name: &str, all: &[String], database: u64) -> bool {
    let is_piece = name.split('/').nth(1) == Some("stream");
    let segment = is_piece.then(|| stream::segment_of(name)).flatten();
    segment.is_some_and(|segment| {
        let folder = format!("{}/", segment.folder(database));
        let at = all.partition_point(|it| *it < folder);
        all.get(at).is_some_and(|it| it.starts_with(&folder))
    })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn repository(place: &tempfile::TempDir) -> Repository {
        Repository::open(&place.path().display().to_string()).expect("opens")
    }

    async fn put(repository: &Repository, name: &str, bytes: usize) {
        let content: Vec<u8> = (0..bytes).map(|at| (at % 251) as u8).collect();
        let stored = repository.put_new(name, Bytes::from(content)).await;
        stored.expect("stored");
    }

    #[tokio::test]
    async fn what_is_missing_is_copied_as_it_is_and_nothing_twice() {
        let (near, far) = (
            tempfile::tempdir().expect("near"),
            tempfile::tempdir().expect("far"),
        );
        let (from, to) = (repository(&near), repository(&far));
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
            // Its segment is there as a whole.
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
            let (here, there) = (from.get(name).await, to.get(name).await);
            assert!(here.expect("read") == there.expect("read"), "{name}");
        }
        assert_eq!(copy(&from, &to, 7).await.expect("again"), Copied::default());
        // One that is gone here stays there.
        from.delete("7/pin/x.json").await.expect("deleted");
        copy(&from, &to, 7).await.expect("again");
        assert!(to.get("7/pin/x.json").await.expect("read").is_some());
    }

    #[test]
    fn a_backup_exists_only_after_everything_that_it_needs() {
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
            .map(|it| it.split('/').nth(1).unwrap_or(""))
            .collect();
        assert_eq!(first, ["keys", "wal", "backup", "backup", "pin"]);
        assert!(names[3].ends_with(MANIFEST));
    }
}
