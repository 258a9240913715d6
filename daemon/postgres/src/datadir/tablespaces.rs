//! Moves tablespaces along with their data directory.
//!
//! The contents move within each tablespace directory, because that may be a mount point or have a
//! parent that only root can write.

use std::path::{Path, PathBuf};
use std::time::Duration;

use cluster_backup::local::layout;
use cluster_core::features::restore::state::tablespace::{mapping, tablespace_of, work_dir};
use tokio::time::Instant;

use super::slot::DataDirSlot;
use super::swap::SwapDir;
use super::tree::{has_no_data, move_directory, relink, remove_tree};
use crate::{DataDir, Error, Sessions, limits};

/// Whether every tablespace already existed at the checkpoint where a backup would start, judging
/// by the transactions that created them.
const PREDATE_CHECKPOINT: &str = "SELECT pg_is_in_recovery() IS FALSE OR NOT EXISTS (SELECT FROM pg_tablespace \
    WHERE pg_tablespace_location(oid) <> '' AND age(xmin) <= age(split_part(next_xid, ':', 2)::xid)) \
    FROM pg_control_checkpoint()";

/// Twice PostgreSQL's default `checkpoint_timeout`.
const CHECKPOINT_LIMIT: Duration = Duration::from_secs(600);
/// How often to check for a new checkpoint.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The tablespace directories that a data directory links to.
pub(crate) fn linked(data: &Path) -> Result<Vec<PathBuf>, Error> {
    let found = layout::tablespaces(data).map_err(Error::file("list the tablespaces of", data))?;
    Ok(found.into_values().collect())
}

/// Moves the contents of every tablespace of `data` from one slot to another and updates the links.
/// `None` is the location that PostgreSQL uses. Can be repeated after an interruption.
pub(crate) fn move_all(
    data: &Path,
    from: Option<DataDirSlot>,
    to: Option<DataDirSlot>,
) -> Result<(), Error> {
    let is_in_slot = |path: &Path, slot: Option<DataDirSlot>| {
        slot.is_some_and(|slot| tablespace_of(path, slot.as_str()).is_some())
    };
    let mut moved = Vec::new();
    for path in linked(data)?
        .into_iter()
        .filter(|path| !is_in_slot(path, to))
    {
        let home = match from {
            None => Some(path.as_path()),
            Some(slot) => tablespace_of(&path, slot.as_str()),
        };
        let Some(home) = home else { continue };
        let next = to.map_or(home.to_owned(), |slot| work_dir(home, slot.as_str()));
        if to == Some(DataDirSlot::Trash) {
            remove_tree(&next)?;
        } else if has_no_data(&path) && has_no_data(&next) {
            // The link must keep pointing to where the files are once their volume is back.
            if from.is_none() {
                continue;
            }
            let why = format!("{} is missing or empty; mount its volume", path.display());
            return Err(Error::Layout { why });
        }
        move_directory(&path, &next)?;
        moved.push((path.clone(), next));
    }
    relink(data, &moved)
}

/// Deletes the tablespaces of a data directory that are in this slot.
pub(crate) fn remove_all(data: &Path, slot: DataDirSlot) -> Result<(), Error> {
    let paths = linked(data)?.into_iter();
    let is_in_slot = |path: &PathBuf| tablespace_of(path, slot.as_str()).is_some();
    paths
        .filter(is_in_slot)
        .try_for_each(|path| remove_tree(&path))
}

impl DataDir {
    /// The tablespace directories of the current data directory.
    pub(crate) fn tablespace_dirs(&self) -> Result<Vec<SwapDir>, Error> {
        let homes = linked(&self.options.data_dir)?.into_iter();
        Ok(homes
            .filter(|home| home.is_dir())
            .map(SwapDir::inside)
            .collect())
    }

    /// The data directory, or the pre-restore one while nothing has taken its place.
    pub(crate) fn latest_data(&self) -> PathBuf {
        let data = &self.options.data_dir;
        if has_no_data(data) {
            DataDirSlot::PreRestore.path_for(data)
        } else {
            data.clone()
        }
    }

    /// The arguments of `clusterd-backup rebuild` for a copy that will become this member's data.
    pub(crate) fn rebuild_arguments(&self, suffix: &str) -> Vec<String> {
        let data = self.options.data_dir.display().to_string();
        let donor = self.latest_data().display().to_string();
        let own = ["--replaces", &data, "--donor", &donor, "--within", suffix].map(str::to_owned);
        let map = self.options.tablespace_map.iter();
        let map = map.flat_map(|(remote, local)| {
            ["--tablespace-mapping".to_owned(), mapping(remote, local)]
        });
        own.into_iter().chain(map).collect()
    }
}

impl Sessions {
    /// Waits for a checkpoint that is newer than every tablespace.
    ///
    /// A backup of a standby starts at a replayed checkpoint. If a tablespace was created after it,
    /// recovery recreates the tablespace at its original path, which works only on a host without
    /// data.
    pub async fn wait_for_new_tablespaces(&self) -> Result<(), Error> {
        let deadline = Instant::now() + CHECKPOINT_LIMIT;
        while !self.has_older_tablespaces().await? {
            if Instant::now() >= deadline {
                tracing::warn!(
                    "no checkpoint has followed the creation of a tablespace; this backup \
                     can be restored only on hosts without data"
                );
                return Ok(());
            }
            tracing::info!(
                "the backup is waiting for the primary's next checkpoint because a \
                 tablespace was just created"
            );
            // Makes the latest replayed checkpoint the backup's starting point.
            self.checkpoint(CHECKPOINT_LIMIT).await?;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn has_older_tablespaces(&self) -> Result<bool, Error> {
        let row = self.query_one(limits::STATEMENT, PREDATE_CHECKPOINT, &[]);
        Ok(row.await?.get(0))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// Runs the steps of a restore, each twice, as after an interruption.
    #[test]
    fn tablespace_is_moved_and_restored_with_its_data_directory() {
        let path = tempfile::tempdir().expect("temporary directory");
        let (data, home) = (path.path().join("data"), path.path().join("fast"));
        let link = data.join("pg_tblspc/16384");
        for directory in [&data.join("pg_tblspc"), &home.join("PG_15_1/5")] {
            fs::create_dir_all(directory).expect("made");
        }
        std::os::unix::fs::symlink(&home, &link).expect("linked");
        let is_at = |slot: Option<DataDirSlot>| {
            let wanted = slot.map_or(home.clone(), |slot| work_dir(&home, slot.as_str()));
            assert_eq!(fs::read_link(&link).expect("a link"), wanted);
            assert!(wanted.join("PG_15_1/5").is_dir(), "{wanted:?}");
        };
        for (from, to) in [
            (None, Some(DataDirSlot::PreRestore)),
            (Some(DataDirSlot::PreRestore), None),
            (None, Some(DataDirSlot::PreRestore)),
            (Some(DataDirSlot::PreRestore), Some(DataDirSlot::Trash)),
        ] {
            for _ in 0..2 {
                move_all(&data, from, to).expect("moved");
                is_at(to);
            }
        }
        remove_all(&data, DataDirSlot::Trash).expect("removed");
        assert_eq!(fs::read_dir(&home).expect("there").count(), 0);
    }
}
