//! Chooses the volume for the temporary copies of verifications, drills and sandboxes.
//!
//! They are always reached through the state directory, because a data directory's path may be too
//! long for a socket.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, symlink};
use std::path::Path;

use cluster_backup::local::mounts::is_mount_point;
use cluster_core::features::restore::state::tablespace::work_dir;
use cluster_host::disk_space::FreeSpace;
use cluster_host::files::{self, if_exists};
use walkdir::WalkDir;

use super::slot::DataDirSlot;
use crate::{DataDir, Error, durable_file};

/// Makes `directory`, which is in the state directory, a link to the volume of `data_dir` if that is
/// another volume and has more free space. A directory that is in use stays where it is.
pub async fn place(directory: &Path, data_dir: &Path) -> Result<(), Error> {
    let (link, data_dir) = (directory.to_owned(), data_dir.to_owned());
    let placed = durable_file::blocking(move || relink(&link, &data_dir)).await?;
    placed.map_err(Error::file("prepare", directory))
}

impl DataDir {
    /// Whether a copy lies inside the data directory, where `pg_rewind` would delete its files.
    pub(crate) fn contains_side_copy(&self) -> bool {
        let inside = work_dir(&self.options.data_dir, DataDirSlot::Copies.as_str());
        WalkDir::new(inside)
            .min_depth(2)
            .into_iter()
            .any(|entry| entry.is_ok())
    }
}

fn relink(link: &Path, data_dir: &Path) -> io::Result<()> {
    let (state, name) = (
        link.parent().unwrap_or(link),
        link.file_name().unwrap_or_default(),
    );
    // `pg_rewind` skips such a name in its source, but not at the top level.
    let target = work_dir(
        &DataDirSlot::Copies.path_for(data_dir),
        &name.to_string_lossy(),
    );
    if let Some(copies) = if_exists(files::list(link))? {
        let is_operators =
            fs::read_link(link).map_or_else(|_| is_mount_point(link), |it| it != target);
        if is_operators || !copies.is_empty() {
            return Ok(());
        }
    }
    let has_more_space = match if_exists(data_dir.metadata())? {
        Some(data) if data.dev() != state.metadata()?.dev() => {
            FreeSpace::of(data_dir)?.bytes > FreeSpace::of(state)?.bytes
        }
        Some(_) | None => false,
    };
    if !has_more_space {
        return if link.is_symlink() {
            fs::remove_file(link)
        } else {
            Ok(())
        };
    }
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(&target)?;
    if !fs::read_link(link).is_ok_and(|it| it == target) {
        files::remove_tree(link)?;
        symlink(&target, link)?;
    }
    Ok(())
}
