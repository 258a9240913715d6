//! Repository faults: denied access and a frozen disk.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::cluster::Cluster;
use crate::cluster::host::Host;
use crate::faults::disk::{make_disk, mount_file};
use crate::services::object_store::StoreFault;

/// The size of the repository's disk, in megabytes.
const DISK_MEGABYTES: u32 = 4096;
/// The normal permissions: access for `postgres` only.
const NORMAL_MODE: u32 = 0o700;

impl Cluster {
    /// Denies all access to the repository.
    pub fn close_repository(&self) -> Result<()> {
        self.set_repository_mode(0)
    }

    /// Freezes the repository's disk, so that writers block and cannot be killed. Requires
    /// [`crate::ClusterBuilder::repository_disk`].
    pub fn freeze_repository(&self) -> Result<()> {
        ensure!(
            self.has_repository_disk(),
            "the repository has no separate disk"
        );
        self.fsfreeze_repository("--freeze")
    }

    /// Clears all repository faults, if there is a repository.
    pub fn open_repository(&self) -> Result<()> {
        if self.store.is_some() {
            return self.set_store_fault(StoreFault::Healthy);
        }
        if self.has_repository_disk() {
            // Fails if the disk is not frozen, which is the usual case.
            let _ = self.fsfreeze_repository("--unfreeze");
        }
        if self.repository().exists() {
            self.set_repository_mode(NORMAL_MODE)
        } else {
            Ok(())
        }
    }

    pub(crate) fn mount_repository(&self) -> Result<()> {
        let disk = self.repository_disk();
        make_disk(&disk, DISK_MEGABYTES)?;
        mount_file(&disk, &self.repository())?;
        // `postgres` cannot read lost+found, which would make listing the repository fail.
        fs::remove_dir(self.repository().join("lost+found")).context("empty the repository")
    }

    fn repository_disk(&self) -> std::path::PathBuf {
        self.folder.join("repository-disk")
    }

    fn has_repository_disk(&self) -> bool {
        self.repository_disk().exists()
    }

    fn set_repository_mode(&self, mode: u32) -> Result<()> {
        let path = self.repository();
        fs::set_permissions(&path, Permissions::from_mode(mode))
            .context("set the repository's permissions")
    }

    fn fsfreeze_repository(&self, flag: &str) -> Result<()> {
        let mut fsfreeze = Command::new("fsfreeze");
        fsfreeze.arg(flag).arg(self.repository());
        Host::run(fsfreeze).map(drop)
    }
}
