//! Mirrors a repository into another one, for example off-site.
//!
//! Objects are copied unchanged, compressed and encrypted, under the same names; a name never
//! refers to different content. Dependencies are copied first, so the mirror can be restored from
//! even if copying is interrupted. Only damaged objects are replaced: prune the mirror separately.

mod compare;

use std::collections::BTreeSet;
use std::time::Duration;

use cluster_host::clock::now_unix_ms;
use futures_util::{StreamExt, TryStreamExt, stream};
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use tokio_util::io::SyncIoBridge;

use crate::format::names::{self, MANIFEST, WalName};
use crate::progress::Meter;
use crate::storage::damage::{DamageLog, Kind, Record};
use crate::storage::{configuration, upload};
use crate::{Error, Repository};
use compare::{Anchors, Comparison, Objects};

/// Only a full comparison finds what a mirror has lost, or a gap that was filled long afterwards.
const FULL_COMPARISON_MS: u64 = 6 * 3600 * 1000;
/// How often new WAL is copied while a backup is, which may take hours.
const WAL_INTERVAL: Duration = Duration::from_secs(60);
/// The limit on the bytes of one batch's objects in memory.
const MEMORY: u32 = 192 << 20;
/// Larger objects are streamed, which takes about a third of [`MEMORY`].
const MAX_WHOLE: u32 = 20 << 20;

/// The totals of one run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Copied {
    /// The number of objects copied.
    pub objects: u64,
    /// Their size as stored, in bytes.
    pub bytes: u64,
}

/// What earlier runs have copied. Losing it costs one full comparison.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    compared_unix_ms: u64,
    wal: Anchors,
    backups: BTreeSet<String>,
}

/// Copies the objects of a database that `to` lacks, and returns the position for the next run.
/// Leases, generation markers and unfinished backups are left out.
///
/// # Errors
/// Fails if either store fails. Objects that were already copied remain.
pub async fn copy(
    from: &Repository,
    to: &Repository,
    database: u64,
    mut position: Position,
    meter: &Meter,
) -> Result<(Copied, Position), Error> {
    if now_unix_ms().abs_diff(position.compared_unix_ms) >= FULL_COMPARISON_MS {
        position = Position {
            compared_unix_ms: now_unix_ms(),
            ..Position::default()
        };
    }
    let compare = Comparison { from, to, database };
    let run = Run {
        compare,
        meter,
        copied: Default::default(),
    };
    // Each kind is listed before the kinds that it depends on, and copied after them.
    let mut records = Objects::new();
    for folder in [
        "pin",
        "verification",
        "audit",
        "final",
        configuration::FOLDER,
    ] {
        records.extend(run.announce(compare.folder(folder).await?));
    }
    let backups = run.missing_backups(&mut position.backups).await?;
    let damage = compare.folder("damage").await?.into_iter();
    let (repairs, mut damage): (Objects, Objects) =
        damage.partition(|(name, _)| Record::repaired_by(name).is_some());
    damage.retain(|(record, _)| applies_to_mirror(record, &backups));
    run.transfer(run.announce(damage)).await?;
    Box::pin(run.archive(&mut position.wal)).await?;
    let following = Box::pin(async {
        loop {
            tokio::time::sleep(WAL_INTERVAL).await;
            if let Err(error) = run.archive(&mut position.wal).await {
                return error;
            }
        }
    });
    let copying = Box::pin(async {
        for (id, objects) in backups {
            let (manifest, files): (Objects, Objects) = objects
                .into_iter()
                .partition(|(name, _)| name.ends_with(MANIFEST));
            let is_whole = run.transfer(files).await?;
            // Pruning deletes the manifest first, so one that still exists has lost no file to it.
            if run.transfer(manifest).await? && is_whole {
                position.backups.insert(id);
            }
        }
        for (name, _) in &repairs {
            if let Some(record) = Record::repaired_by(name) {
                Box::pin(run.repair(&record)).await?;
            }
        }
        run.transfer(records).await
    });
    tokio::select! {
        error = following => return Err(error),
        outcome = copying => outcome?,
    };
    Ok((run.copied.get(), position))
}

/// Copies the WAL after the segment `last` to a mirror that has everything else, with one listing.
/// Returns `None` if [`copy`] is needed instead.
pub async fn copy_wal_after(
    from: &Repository,
    to: &Repository,
    database: u64,
    last: &WalName,
) -> Result<Option<Copied>, Error> {
    let (compare, meter) = (Comparison { from, to, database }, Meter::default());
    let Some(objects) = compare.wal_after(last).await? else {
        return Ok(None);
    };
    let run = Run {
        compare,
        meter: &meter,
        copied: Default::default(),
    };
    let is_whole = run.transfer(objects).await?;
    Ok(is_whole.then(|| run.copied.get()))
}

/// A corrupt database is corrupt in every copy of its backup. Damage to stored bytes reaches only a
/// copy that is made afterwards, and an earlier one may be the last that is intact.
fn applies_to_mirror(record: &str, backups: &[(String, Objects)]) -> bool {
    let is_copied = |(id, missing): &(String, Objects)| {
        !missing.is_empty() && record.contains(&format!("/{id}."))
    };
    record.split('.').any(|part| part == "marked") || backups.iter().any(is_copied)
}

struct Run<'a> {
    compare: Comparison<'a>,
    meter: &'a Meter,
    copied: std::cell::Cell<Copied>,
}

impl Run<'_> {
    /// Adds objects to the expected total.
    fn announce(&self, objects: Objects) -> Objects {
        let bytes: u64 = objects.iter().map(|(_, bytes)| bytes).sum();
        self.meter
            .set_total(self.meter.progress().total.unwrap_or(0) + bytes);
        objects
    }

    /// The missing objects of each finished backup that is not `done`, oldest first.
    async fn missing_backups(
        &self,
        done: &mut BTreeSet<String>,
    ) -> Result<Vec<(String, Objects)>, Error> {
        let Comparison { from, to, database } = self.compare;
        let folder = names::backups(database);
        let (source, existing) = (from.folders(&folder).await?, to.folders(&folder).await?);
        done.retain(|id| source.contains(id) && existing.contains(id));
        let mut missing = Vec::new();
        for id in source.into_iter().filter(|id| !done.contains(id)) {
            // A listing that began before the manifest was stored might lack files.
            if from
                .size(&names::of_backup(database, &id, MANIFEST))
                .await?
                .is_some()
            {
                let objects = self.compare.folder(&format!("backup/{id}")).await?;
                missing.push((id, self.announce(objects)));
            }
        }
        Ok(missing)
    }

    /// Copies WAL, after the keys that decrypt it and the prune records that explain its gaps.
    async fn archive(&self, anchors: &mut Anchors) -> Result<(), Error> {
        let (wal, next) = self.compare.wal(anchors).await?;
        for folder in ["keys", "pruned"] {
            self.transfer(self.announce(self.compare.folder(folder).await?))
                .await?;
        }
        if self.transfer(self.announce(wal)).await? {
            *anchors = next;
        } else {
            self.transfer(self.announce(self.compare.folder("pruned").await?))
                .await?;
        }
        Ok(())
    }

    /// Replaces what was copied while it was damaged, now that the source has passed a check.
    async fn repair(&self, record: &Record) -> Result<(), Error> {
        let Comparison { from, to, database } = self.compare;
        let (log, id) = (DamageLog::of(to, database), &record.backup);
        let standing = DamageLog::of(from, database).standing().await?;
        if standing
            .iter()
            .any(|it| it.backup == *id && it.kind == Kind::Damaged)
        {
            return Ok(());
        }
        let folder = match WalName::parse(id) {
            Ok(segment) => segment.folder(database),
            Err(_) => names::of_backup(database, id, ""),
        };
        let mut objects = from.list_sizes(&folder).await?;
        if let Some(key) = objects.iter().find_map(|(name, _)| names::data_key(name)) {
            let keys = names::wrapped_keys(database, key);
            objects.extend(from.list_sizes(&keys).await?);
        }
        for (name, size) in objects {
            let deleted = match self.compare.is_same(&name, size).await {
                Ok(true) => continue,
                Ok(false) => to.delete(&name).await,
                Err(error) => Err(error),
            };
            match deleted {
                Err(error) if error.is_denied() => {
                    let why = format!("{name} may be damaged, and replacing it is not permitted");
                    log.add(id, record.level, Kind::Damaged, &why).await?;
                    break;
                }
                deleted => deleted?,
            }
            self.transfer(self.announce(vec![(name, size)])).await?;
        }
        log.clear(record).await
    }

    /// Copies objects concurrently. Returns false if one has been deleted since it was listed.
    async fn transfer(&self, objects: Objects) -> Result<bool, Error> {
        let Comparison { from, to, .. } = self.compare;
        let memory = &Semaphore::new(MEMORY as usize);
        let copy = |(name, size): (String, u64)| async move {
            let whole = u32::try_from(size).ok().filter(|size| *size <= MAX_WHOLE);
            let _memory = memory.acquire_many(whole.unwrap_or(MEMORY / 3)).await;
            let exists = if whole.is_none() {
                Box::pin(stream_object(from, to, &name, size)).await?
            } else if let Some(content) = from.get(&name).await? {
                to.put_new(&name, content).await.map(|_| true)?
            } else {
                false
            };
            self.meter.add(size);
            if exists {
                let Copied { objects, bytes } = self.copied.get();
                self.copied.set(Copied {
                    objects: objects + 1,
                    bytes: bytes + size,
                });
            }
            Ok(exists)
        };
        let copies = stream::iter(objects)
            .map(copy)
            .buffered(from.requests().max(to.requests()));
        copies
            .try_fold(true, |all, exists| async move { Ok(all && exists) })
            .await
    }
}

/// Returns false if the object no longer exists.
async fn stream_object(
    from: &Repository,
    to: &Repository,
    name: &str,
    size: u64,
) -> Result<bool, Error> {
    let mut reader = match from.reader(name).await {
        Err(error) if error.is_missing() => return Ok(false),
        opened => SyncIoBridge::new(opened?),
    };
    let object = name.to_owned();
    let stored = upload::upload(to, name, size, move |mut parts| {
        let failed = Error::stream("copy", &object);
        let bytes = std::io::copy(&mut reader, &mut parts).map_err(&failed)?;
        if bytes != size {
            let reason = format!("{object} ended after {bytes} of {size} bytes");
            return Err(Error::Refused(reason));
        }
        parts.finish().map_err(&failed)
    });
    stored.await.map(|_| true)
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
        let large = 21 << 20;
        let wanted = [
            ("7/backup/x/base.tar.zst", large),
            ("7/backup/x/manifest.json", 40),
            ("7/damage/x.1.files.damaged", 5),
            ("7/keys/age1qqq/age1www.age", 30),
            ("7/pin/x.json", 20),
            ("7/pruned/x.json", 20),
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
            ("7/backup/unfinished/base.tar.zst", 10),
            ("8/backup/z/manifest.json", 10),
        ];
        for (name, bytes) in wanted.iter().chain(&left) {
            put(&from, name, *bytes).await;
        }
        let copied = run(&from, &to, &mut Position::default()).await;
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
        assert_eq!(
            run(&from, &to, &mut Position::default()).await,
            Copied::default()
        );
        put(&from, "7/damage/x.2.files.damaged", 5).await;
        put(&from, "7/damage/x.2.start.marked", 7).await;
        assert_eq!(run(&from, &to, &mut Position::default()).await.bytes, 7);
        // Deletions are not mirrored.
        from.delete("7/pin/x.json").await.expect("deleted");
        run(&from, &to, &mut Position::default()).await;
        assert!(to.get("7/pin/x.json").await.expect("read").is_some());
    }

    async fn run(from: &Repository, to: &Repository, position: &mut Position) -> Copied {
        let (copied, next) = copy(from, to, 7, position.clone(), &Meter::default())
            .await
            .unwrap();
        *position = next;
        copied
    }

    #[tokio::test]
    async fn later_runs_skip_settled_wal_but_find_everything_new() {
        let (near, far) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (from, to, position) = (
            &repository(&near),
            &repository(&far),
            &mut Position::default(),
        );
        let segment = |timeline: u32, number: u32| {
            format!("7/wal/{timeline:08X}/{timeline:08X}{number:016X}/00000001-ab.zst")
        };
        for number in (0..80).filter(|number| *number != 70) {
            put(from, &segment(1, number), 1).await;
        }
        put(from, "7/backup/a/base.tar.zst", 1).await;
        put(from, "7/backup/b/manifest.json", 1).await;
        assert_eq!(run(from, to, position).await.objects, 80);

        // A late segment, a new timeline, and a backup that is resumed after a newer one.
        for name in [&segment(1, 70), &segment(2, 3), "7/backup/a/manifest.json"] {
            put(from, name, 1).await;
        }
        to.delete(&segment(1, 1)).await.unwrap();
        assert_eq!(run(from, to, position).await.objects, 4);
        position.compared_unix_ms -= FULL_COMPARISON_MS;
        assert_eq!(run(from, to, position).await.objects, 1);

        std::fs::remove_dir_all(far.path().join("7")).unwrap();
        run(from, to, position).await;
        assert_eq!(to.list("").await.unwrap(), from.list("").await.unwrap());
    }

    #[tokio::test]
    async fn a_repaired_source_repairs_the_mirror() {
        let segment = "000000010000000000000003";
        let wal = format!("7/wal/00000001/{segment}/00000001-ab.zst");
        for (id, object) in [("x", "7/backup/x/pack.0.0000.zst"), (segment, wal.as_str())] {
            let (near, far) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
            let (from, to) = (&repository(&near), &repository(&far));
            let (position, record) = (
                &mut Position::default(),
                format!("7/damage/{id}.1.files.damaged"),
            );
            for name in [object, "7/backup/x/manifest.json", record.as_str()] {
                put(from, name, 4).await;
            }
            run(from, to, position).await;
            std::fs::write(near.path().join(object), "good").unwrap();
            assert_eq!(run(from, to, position).await.objects, 0, "not verified");
            put(from, &format!("{record}.cleared"), 0).await;
            assert_eq!(run(from, to, position).await.objects, 1);
            assert_eq!(to.get(object).await.unwrap().unwrap(), "good");
            assert!(DamageLog::of(to, 7).standing().await.unwrap().is_empty());
        }
    }
}
