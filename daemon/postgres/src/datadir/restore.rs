//! Swaps directories for an in-place restore of the cluster, and swaps them back to undo it.
//!
//! Nothing is overwritten. If PGDATA is a mount point, its entries are moved one by one. Every step
//! can be repeated after an interruption, provided that the caller durably records which steps have
//! finished.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use cluster_core::features::restore::state::READY_FILE;
use cluster_core::features::restore::state::tablespace::work_dir;

use super::control_data::RecoveryParameters;
use super::slot::{DataDirSlot, PRE_RESTORE_SUFFIX};
use super::state::AUTO_CONF;
use super::tablespaces;
use super::tree::{copy_tree, has_no_data, move_directory, relink, remove_tree};
use crate::marker::Marker;
use crate::{DataDir, Error, Postgres, durable_file};

/// Files that the restore tool leaves in a restored data directory.
const RESTORE_ARTIFACTS: &[&str] = &[READY_FILE, "restore.log", "backup_manifest"];

impl DataDir {
    /// Where to restore the copy that [`Postgres::activate_restored`] activates.
    pub fn restored_path(&self) -> PathBuf {
        DataDirSlot::Restored.path_for(&self.options.data_dir)
    }

    /// The pre-restore data directory.
    pub fn pre_restore_path(&self) -> PathBuf {
        DataDirSlot::PreRestore.path_for(&self.options.data_dir)
    }

    /// The arguments of `clusterd-backup rebuild` for the restored copy.
    pub fn restored_arguments(&self) -> Vec<String> {
        self.rebuild_arguments(DataDirSlot::Restored.as_str())
    }

    /// Whether pre-restore data lies inside a directory in use, where pg_rewind would delete it.
    pub(crate) fn contains_pre_restore_data(&self) -> Result<bool, Error> {
        let layout = self.layout()?;
        let mut all = layout.locations().iter();
        Ok(all.any(|location| work_dir(&location.path, PRE_RESTORE_SUFFIX).exists()))
    }

    /// Deletes a restored copy that is no longer needed.
    ///
    /// # Errors
    /// A file operation failed.
    pub fn drop_restored(&self) -> Result<(), Error> {
        let restored = self.restored_path();
        tablespaces::remove_all(&restored, DataDirSlot::Restored)?;
        // An unfinished copy has no links yet.
        for dir in self.tablespace_dirs()? {
            remove_tree(&work_dir(&dir.current, DataDirSlot::Restored.as_str()))?;
        }
        remove_tree(&restored)
    }

    /// Deletes obsolete directories in the background, including those left by an earlier daemon
    /// process.
    pub fn empty_trash(&self) {
        let data = self.clone();
        drop(tokio::task::spawn_blocking(move || {
            let path = &data.options.data_dir;
            let tablespace_result =
                tablespaces::remove_all(&DataDirSlot::Trash.path_for(path), DataDirSlot::Trash);
            let wal = data.separate_wal_dir();
            let directories = wal.iter().flatten().chain([path]);
            let results =
                directories.map(|directory| remove_tree(&DataDirSlot::Trash.path_for(directory)));
            for error in results.chain([tablespace_result]).filter_map(Result::err) {
                tracing::warn!(%error, "could not remove obsolete data directory");
            }
        }));
    }

    /// Moves the WAL of a restored copy to this member's separate WAL directory, and links to it.
    pub(crate) fn move_wal_out(&self, data: &Path, wal: &Path) -> Result<(), Error> {
        let inside = data.join("pg_wal");
        if fs::read_link(&inside).is_ok() {
            return Ok(());
        }
        durable_file::make_directory(wal, self.owner)?;
        copy_tree(&inside, wal, self.owner)?;
        durable_file::sync(wal)?;
        remove_tree(&inside)?;
        symlink(wal, &inside).map_err(Error::file("link", &inside))
    }
}

impl Postgres {
    /// Moves the stopped server's directories to their pre-restore locations. Returns whether they
    /// had the marker of an interrupted operation, which stays until [`StateDir::clear_markers`].
    ///
    /// # Errors
    /// The server is running, or a file operation failed.
    pub async fn move_to_pre_restore(&self) -> Result<bool, Error> {
        let _lock = self.inner.change_lock.lock().await;
        self.postmaster().require_stopped().await?;
        self.tools().cancel().await?;
        self.volumes().require_replaceable().await?;
        let unfinished = self.state_dir().any_marker();
        let data = &self.options().data_dir;
        if let Some(wal) = &self.data().separate_wal_dir()? {
            let pre_restore = DataDirSlot::PreRestore.path_for(wal);
            move_directory(wal, &pre_restore)?;
            relink(data, &[(wal.clone(), pre_restore)])?;
        }
        tablespaces::move_all(data, None, Some(DataDirSlot::PreRestore))?;
        move_directory(data, &DataDirSlot::PreRestore.path_for(data))?;
        Ok(unfinished.is_some())
    }

    /// Makes the restored copy the data directory. The previous contents must have been moved away.
    ///
    /// # Errors
    /// The restored copy is missing, or a file operation failed.
    pub async fn activate_restored(&self) -> Result<(), Error> {
        self.activate(DataDirSlot::Restored).await
    }

    pub(crate) async fn activate(&self, slot: DataDirSlot) -> Result<(), Error> {
        let _lock = self.inner.change_lock.lock().await;
        self.postmaster().require_stopped().await?;
        let data = &self.options().data_dir;
        let restored = slot.path_for(data);
        if !restored.exists() && has_no_data(data) {
            let why = "the new data directory is missing; undo the restore or upgrade";
            return Err(Error::unusable(why));
        }
        self.volumes().require_mounts().await?;
        move_directory(&restored, data)?;
        tablespaces::move_all(data, Some(slot), None)?;
        if let Some(wal) = &self.data().separate_wal_dir()? {
            self.data().move_wal_out(data, wal)?;
        }
        remove_restore_artifacts(data)?;
        let pre_restore = DataDirSlot::PreRestore.path_for(data).join(AUTO_CONF);
        let text = durable_file::read(&pre_restore)?.unwrap_or_default();
        durable_file::write(&data.join(AUTO_CONF), text.as_bytes(), self.owner())?;
        self.config()
            .store_recovery_parameters(&RecoveryParameters::new())?;
        self.data().write_standby_signal()?;
        self.wal().remove_placeholders()?;
        self.volumes().note_replaced()
    }

    /// First step of undoing a restore: moves the restored directories away for deletion.
    ///
    /// # Errors
    /// The server is running, or a file operation failed.
    pub async fn clear_for_undo(&self) -> Result<(), Error> {
        let _lock = self.inner.change_lock.lock().await;
        self.postmaster().require_stopped().await?;
        self.tools().cancel().await?;
        self.volumes().require_mounts().await?;
        let data = &self.options().data_dir;
        tablespaces::move_all(data, None, Some(DataDirSlot::Trash))?;
        for directory in self.data().separate_wal_dir()?.iter().chain([data]) {
            let trash = DataDirSlot::Trash.path_for(directory);
            remove_tree(&trash)?;
            move_directory(directory, &trash)?;
        }
        Ok(())
    }

    /// Second step of undoing a restore: moves the pre-restore directories back.
    ///
    /// # Errors
    /// The server is running, or a file operation failed.
    pub async fn reinstate_pre_restore(&self, was_unfinished: bool) -> Result<(), Error> {
        let _lock = self.inner.change_lock.lock().await;
        self.postmaster().require_stopped().await?;
        let data = &self.options().data_dir;
        move_directory(&DataDirSlot::PreRestore.path_for(data), data)?;
        tablespaces::move_all(data, Some(DataDirSlot::PreRestore), None)?;
        if let Some(wal) = &self.data().separate_wal_dir()? {
            let pre_restore = DataDirSlot::PreRestore.path_for(wal);
            move_directory(&pre_restore, wal)?;
            relink(data, &[(pre_restore, wal.clone())])?;
        }
        self.data().reenable()?;
        self.data().abandon_staged();
        self.state_dir().clear_markers()?;
        if was_unfinished {
            self.state_dir().set_marker(Marker::Swap, "")?;
        }
        self.config()
            .store_recovery_parameters(&RecoveryParameters::new())
    }

    /// Deletes the pre-restore directories. They are renamed at once and deleted in the background,
    /// which may take long.
    ///
    /// # Errors
    /// They could not be renamed.
    pub async fn drop_pre_restore(&self) -> Result<(), Error> {
        let _lock = self.inner.change_lock.lock().await;
        let data = &self.options().data_dir;
        let pre_restore = DataDirSlot::PreRestore.path_for(data);
        tablespaces::move_all(
            &pre_restore,
            Some(DataDirSlot::PreRestore),
            Some(DataDirSlot::Trash),
        )?;
        for directory in self.data().separate_wal_dir()?.iter().chain([data]) {
            let (old, trash) = (
                DataDirSlot::PreRestore.path_for(directory),
                DataDirSlot::Trash.path_for(directory),
            );
            if old.exists() && trash.exists() {
                remove_tree(&trash)?;
            }
            move_directory(&old, &trash)?;
        }
        self.data().empty_trash();
        Ok(())
    }
}

/// Removes [`RESTORE_ARTIFACTS`] from a restored directory.
pub(crate) fn remove_restore_artifacts(data: &Path) -> Result<(), Error> {
    let remove = |name: &&str| remove_tree(&data.join(name));
    RESTORE_ARTIFACTS.iter().try_for_each(remove)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_move_is_idempotent() {
        let directory = tempfile::tempdir().expect("temporary directory");
        let (data, previous_data) = (
            directory.path().join("data"),
            directory.path().join("data.aside"),
        );
        fs::create_dir(&data).expect("made");
        fs::write(data.join("PG_VERSION"), "15").expect("written");
        for _ in 0..2 {
            move_directory(&data, &previous_data).expect("moved");
            assert!(!data.exists() && previous_data.join("PG_VERSION").exists());
        }
        fs::create_dir(&data).expect("create an empty directory at the old path");
        move_directory(&previous_data, &data).expect("move back over the empty directory");
        assert!(data.join("PG_VERSION").exists() && !previous_data.exists());
    }

    #[test]
    fn mount_point_files_move_within_it_and_the_move_resumes() {
        let directory = tempfile::tempdir().expect("temporary directory");
        let data = directory.path();
        let previous_data = work_dir(data, PRE_RESTORE_SUFFIX);
        for name in ["PG_VERSION", "global"] {
            fs::write(data.join(name), name).expect("written");
        }
        fs::create_dir(&previous_data).expect("simulate an interrupted move");
        fs::rename(data.join("global"), previous_data.join("global")).expect("moved");
        move_directory(data, &previous_data).expect("resume the move");
        assert!(has_no_data(data) && previous_data.join("PG_VERSION").exists());
        move_directory(data, &previous_data).expect("again");
        move_directory(&previous_data, data).expect("back");
        assert!(data.join("global").exists() && data.join("PG_VERSION").exists());
        assert!(!previous_data.exists());
    }
}
