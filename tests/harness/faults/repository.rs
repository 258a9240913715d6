//! Repository faults: denied access, a frozen disk, and the backlog that they cause.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::WAIT_TIMEOUT;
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

    /// Completes `segments` segments. With `exceeds_limits`, the standbys then remove them, because
    /// `max_slot_wal_keep_size` is low for a while.
    pub fn write_backlog(&self, segments: usize, exceeds_limits: bool) -> Result<()> {
        let primary = self.wait_primary(WAIT_TIMEOUT)?;
        for _ in 0..segments {
            self.sql(
                primary,
                "SELECT pg_logical_emit_message(true, 'backlog', ''); SELECT pg_switch_wal()",
            )?;
        }
        self.wait_replayed(primary, WAIT_TIMEOUT)?;
        if !exceeds_limits {
            return Ok(());
        }
        let set = |slots: &str, kept: &str| {
            let slots = format!("parameters.max_slot_wal_keep_size={slots}");
            self.ctl(&[
                "settings",
                "set",
                "--yes",
                &slots,
                &format!("parameters.wal_keep_size={kept}"),
            ])
        };
        set("16MB", "0")?;
        let oldest = "SELECT min(substr(name, 9)) FROM pg_ls_waldir() WHERE length(name) = 24";
        let ready = "SELECT min(substr(name, 9, 16)) FROM pg_ls_archive_statusdir() WHERE length(name) = 30 AND name LIKE '%.ready'";
        let needed = self.sql(primary, ready)?;
        for standby in (0..self.database_count()).filter(|it| *it != primary) {
            let checkpoint = || {
                self.sql(primary, "CHECKPOINT")?;
                self.wait_replayed(primary, WAIT_TIMEOUT)?;
                self.sql(standby, "CHECKPOINT")?;
                let found = self.sql(standby, oldest)?;
                ensure!(found > needed, "its WAL starts at {found:?}");
                Ok(())
            };
            crate::wait_until("a standby to remove the backlog", WAIT_TIMEOUT, || {
                checkpoint().map_err(|error: anyhow::Error| format!("{error:#}"))
            })?;
        }
        set("", "").map(drop)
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
