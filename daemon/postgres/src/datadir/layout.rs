//! This member's layout, and which operations can preserve it.

use std::path::{Path, PathBuf};

use cluster_backup::local::layout::{Layout, Obstacle, link_target, nested_path};

use super::slot::DataDirSlot;
use crate::{DataDir, Error, Volumes, durable_file};

impl DataDir {
    /// Where the database's files are now. Blocks.
    pub fn layout(&self) -> Result<Layout, Error> {
        let data = &self.options.data_dir;
        Layout::read(data).map_err(Error::file("read the layout of", data))
    }

    /// The separate WAL directory: `wal_dir`, or else where `pg_wal` links to. While a restore has
    /// moved the data aside, the link points to the pre-restore WAL.
    pub(crate) fn separate_wal_dir(&self) -> Result<Option<PathBuf>, Error> {
        let (options, previous_data) = (&self.options, DataDirSlot::PreRestore);
        if options.wal_dir.is_some() {
            return Ok(options.wal_dir.clone());
        }
        let target = |data: &Path| {
            link_target(&data.join("pg_wal")).map_err(Error::file("read the layout of", data))
        };
        let found = match target(&options.data_dir)? {
            Some(path) => Some(previous_data.origin_of(&path).unwrap_or(path)),
            None => target(&previous_data.path_for(&options.data_dir))?
                .and_then(|path| previous_data.origin_of(&path)),
        };
        Ok(found.filter(|path| nested_path(path, &options.data_dir).is_none()))
    }
}

impl Volumes {
    /// What some operation could not preserve. Lists all relation files.
    pub async fn layout_obstacles(&self) -> Result<Vec<Obstacle>, Error> {
        let data = self.options.data_dir.clone();
        let found = durable_file::blocking(move || Layout::read(&data)?.obstacles()).await?;
        let found = found.map_err(Error::file("read the layout of", &self.options.data_dir))?;
        self.obstacles.lock().clone_from(&found);
        Ok(found)
    }

    /// Fails unless a backup or pg_rewind would find every file.
    pub(crate) async fn require_copyable(&self) -> Result<(), Error> {
        self.require_all().await?;
        self.refuse_obstacles(|obstacle| matches!(obstacle, Obstacle::Link(_)))
            .await
    }

    /// Fails unless a new copy can take the place of every directory.
    pub async fn require_replaceable(&self) -> Result<(), Error> {
        self.require_mounts().await?;
        self.refuse_obstacles(|obstacle| matches!(obstacle, Obstacle::Link(_) | Obstacle::Mount(_)))
            .await
    }

    async fn refuse_obstacles(&self, applies: fn(&Obstacle) -> bool) -> Result<(), Error> {
        let found = self.layout_obstacles().await?.into_iter().find(applies);
        found.map_or(Ok(()), |obstacle| {
            Err(Error::Layout {
                why: obstacle.to_string(),
            })
        })
    }
}
