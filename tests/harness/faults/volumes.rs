//! Hosts with separate volumes for the daemon's state, the data directory, WAL and a tablespace.
//! Each can be slow, full or unmounted. Requires [`crate::ClusterBuilder::volumes`].

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use rustix::fs::{FallocateFlags, fallocate, major, minor};

use crate::cluster::host::Host;
use crate::cluster::member::{Member, chown_to_postgres};
use crate::cluster::{Cluster, WAIT_TIMEOUT};
use crate::faults::disk::{BALLAST, make_disk, mount_file, unmount};

/// The name of the tablespace that [`crate::ClusterBuilder::start`] creates on such hosts.
pub const TABLESPACE: &str = "separate";

/// The size of each sparse volume, in megabytes. It exceeds the WAL that a slot can retain.
const VOLUME_MEGABYTES: u32 = 8000;
/// The limits per device under cgroup v1, which charges all writeback to the root group.
const V1_WRITE_LIMITS: &str = "/sys/fs/cgroup/blkio/blkio.throttle.write_bps_device";

/// One of a host's file systems.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Volume {
    /// The daemon's state directory.
    State,
    /// The data directory.
    Data,
    /// `postgres.wal_dir`.
    Wal,
    /// The location of [`TABLESPACE`].
    Tablespace,
}

impl Volume {
    /// The volumes that PostgreSQL uses.
    pub const DATABASE: [Self; 3] = [Self::Data, Self::Wal, Self::Tablespace];
    const ALL: [Self; 4] = [Self::State, Self::Data, Self::Wal, Self::Tablespace];
}

impl Cluster {
    /// Shows each host its own mount points at one common path, as a tablespace requires.
    pub(crate) fn share_mount_path(&self) -> Result<()> {
        let common = self.folder.join("mnt");
        fs::create_dir(&common)?;
        for member in &self.members {
            let own = member.folder.join("mnt");
            fs::create_dir_all(&own)?;
            let mut bind = member.host.command(Path::new("mount"));
            bind.arg("--bind").arg(own).arg(&common);
            Host::run(bind)?;
        }
        Ok(())
    }

    pub(crate) fn create_tablespace(&self, primary: usize) -> Result<()> {
        let location = self.folder.join("mnt/tablespace");
        let create = format!(
            "CREATE TABLESPACE {TABLESPACE} LOCATION '{}'",
            location.display()
        );
        self.sql(primary, &create)?;
        // A backup must start after a checkpoint that follows the command.
        self.sql(primary, "CHECKPOINT")?;
        self.wait_replayed(primary, WAIT_TIMEOUT)
    }
}

impl Member {
    /// Whether the host has separate volumes.
    pub fn has_volumes(&self) -> bool {
        self.image(Volume::Wal).exists()
    }

    /// Where a volume is mounted, as seen from the test.
    pub fn mount_point(&self, volume: Volume) -> PathBuf {
        match volume {
            Volume::State => self.state_dir(),
            Volume::Data => self.volume(),
            Volume::Wal => self.folder.join("mnt/wal"),
            Volume::Tablespace => self.folder.join("mnt/tablespace"),
        }
    }

    /// Limits the write rate of a volume's device. `None` removes the limit.
    pub fn throttle_volume(&self, volume: Volume, bytes_per_second: Option<u64>) -> Result<()> {
        let device = fs::metadata(self.require_mounted(volume)?)?.dev();
        let device = format!("{}:{}", major(device), minor(device));
        if Path::new(V1_WRITE_LIMITS).exists() {
            let limit = format!("{device} {}", bytes_per_second.unwrap_or(0));
            return fs::write(V1_WRITE_LIMITS, limit).context("set the device's write limit");
        }
        let limits = self.host.cgroup.join("io.max");
        if !limits.exists() {
            if bytes_per_second.is_none() {
                return Ok(());
            }
            for group in ["../..", ".."] {
                let controllers = self.host.cgroup.join(group).join("cgroup.subtree_control");
                fs::write(controllers, "+io").context("enable the cgroup controller io")?;
            }
        }
        let rate = bytes_per_second.map_or("max".to_owned(), |rate| rate.to_string());
        fs::write(limits, format!("{device} wbps={rate}")).context("set the host's write limit")
    }

    /// Allocates all free space of a volume, without writing to it.
    pub fn fill_volume(&self, volume: Volume) -> Result<()> {
        let ballast = fs::File::create(self.require_mounted(volume)?.join(BALLAST))?;
        let size = u64::from(VOLUME_MEGABYTES) << 20;
        // ext4 keeps the blocks that it allocated before it ran out.
        let result = fallocate(ballast, FallocateFlags::empty(), 0, size);
        ensure!(
            result == Err(rustix::io::Errno::NOSPC),
            "could not fill the volume: {result:?}"
        );
        Ok(())
    }

    /// Reboots the host without mounting a volume.
    pub fn reboot_without(&mut self, volume: Volume) -> Result<()> {
        self.kill_host()?;
        self.unmount_volume(volume)?;
        self.start()
    }

    /// Ends all of these faults. A host that lacked a volume is left down.
    pub fn repair_volumes(&mut self) -> Result<()> {
        for volume in self.mounted_volumes() {
            self.throttle_volume(volume, None)?;
            let ballast = self.mount_point(volume).join(BALLAST);
            if ballast.exists() {
                fs::remove_file(ballast).context("free space on the volume")?;
            }
        }
        for volume in Volume::ALL {
            if self.has_volumes() && self.require_mounted(volume).is_err() {
                self.kill_host()?;
                self.mount_volume(volume)?;
            }
        }
        Ok(())
    }

    pub(super) fn create_volumes(&self) -> Result<()> {
        for volume in Volume::ALL {
            let mount_point = self.mount_point(volume);
            fs::create_dir_all(&mount_point)?;
            make_disk(&self.image(volume), VOLUME_MEGABYTES)?;
            self.mount_volume(volume)?;
            fs::remove_dir(mount_point.join("lost+found"))?;
            fs::set_permissions(
                &mount_point,
                std::os::unix::fs::PermissionsExt::from_mode(0o700),
            )?;
            chown_to_postgres(&mount_point)?;
        }
        Ok(())
    }

    pub(super) fn remount_volumes(&self) -> Result<()> {
        for volume in self.mounted_volumes() {
            self.unmount_volume(volume)?;
            self.mount_volume(volume)?;
        }
        Ok(())
    }

    pub(crate) fn mounted_volumes(&self) -> Vec<Volume> {
        let is_mounted = |volume: &Volume| self.require_mounted(*volume).is_ok();
        Volume::ALL.into_iter().filter(is_mounted).collect()
    }

    fn mount_volume(&self, volume: Volume) -> Result<()> {
        mount_file(&self.image(volume), &self.mount_point(volume))
    }

    fn unmount_volume(&self, volume: Volume) -> Result<()> {
        // The limit would apply to the next user of the loop device.
        self.throttle_volume(volume, None)?;
        unmount(&self.mount_point(volume))
    }

    /// The mount point. Without this check, a fault would hit the machine's own disk.
    fn require_mounted(&self, volume: Volume) -> Result<PathBuf> {
        let mount_point = self.mount_point(volume);
        let is_mounted = self.has_volumes()
            && fs::metadata(&mount_point)?.dev() != fs::metadata(&self.folder)?.dev();
        ensure!(
            is_mounted,
            "{} is not a separate volume",
            mount_point.display()
        );
        Ok(mount_point)
    }

    fn image(&self, volume: Volume) -> PathBuf {
        self.images().join(format!("{volume:?}"))
    }
}
