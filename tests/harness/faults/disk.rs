//! Disk faults: full, frozen or failed disks, and power losses that discard unflushed writes.
//!
//! A process that writes to a frozen disk cannot be killed, so the reaper thaws all disks first.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail};

use crate::cluster::Cluster;
use crate::cluster::host::Host;
use crate::cluster::member::{Member, chown_to_postgres};
use crate::native::{Program, compile};
use crate::wait::wait_until;

/// The file that fills a volume.
pub(super) const BALLAST: &str = "ballast";

/// The error that a file system returns after it was shut down.
const EIO: i32 = 5;
/// A killed process may keep its files open briefly.
const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(10);

/// The storage behind a member's volume. Sizes are in megabytes.
#[derive(Clone, Copy, Debug)]
pub enum Disk {
    /// A tmpfs.
    InMemory(u32),
    /// A file system on a loop device.
    Block(u32),
    /// A file system on a loop device that also holds the daemon's state directory.
    Host(u32),
    /// A loop device for each [`crate::faults::volumes::Volume`].
    Volumes,
}

impl Cluster {
    /// Cuts the power of all hosts at once: no member sees another fail, and unflushed writes are
    /// lost. The hosts stay down.
    pub fn cut_power(&mut self) -> Result<()> {
        self.members
            .iter()
            .try_for_each(|member| member.host.freeze())?;
        self.members.iter().try_for_each(Member::fail_disk)?;
        for member in &mut self.members {
            member.remount_disk()?;
            member.host.thaw()?;
        }
        Ok(())
    }
}

impl Member {
    /// Fills the volume completely and returns the path of the filler file. Requires
    /// [`crate::ClusterBuilder::small_disks`].
    pub fn fill_disk(&self) -> Result<PathBuf> {
        let volume = self.mounted_volume()?;
        let ballast = volume.join(BALLAST);
        let file = fs::File::create(&ballast).context("create a file on the volume")?;
        let block = [0_u8; 4096];
        let mut written = std::io::BufWriter::with_capacity(4096, &file);
        while std::io::Write::write_all(&mut written, &block).is_ok() {}
        // Discard the buffered data that did not fit.
        let _ = written.into_parts();
        Ok(ballast)
    }

    /// Removes the filler file, if any.
    pub fn free_disk(&self) -> Result<()> {
        match fs::remove_file(self.volume().join(BALLAST)) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                Err(error).context("free space on the volume")
            }
            _ => Ok(()),
        }
    }

    /// Blocks all writes to the volume; reads continue. Requires
    /// [`crate::ClusterBuilder::block_disks`].
    pub fn freeze_disk(&self) -> Result<()> {
        self.fsfreeze("--freeze")
    }

    /// Thaws the volume. Fails if it is not frozen.
    pub fn thaw_disk(&self) -> Result<()> {
        self.fsfreeze("--unfreeze")
    }

    /// Simulates a power loss: kills every process, discards unflushed writes and remounts the
    /// disk. Requires [`crate::ClusterBuilder::host_disks`].
    pub fn cut_power(&mut self) -> Result<()> {
        self.fail_disk()?;
        self.remount_disk()
    }

    /// Makes all I/O on the disk fail until it is remounted. Requires
    /// [`crate::ClusterBuilder::host_disks`].
    pub fn fail_disk(&self) -> Result<()> {
        let program = self.folder.join("cut_power");
        if !program.exists() {
            compile(Program::CutPower, &program)?;
        }
        self.mounted_volume()?;
        let mount_points = if self.has_volumes() {
            let volumes = self.mounted_volumes().into_iter();
            volumes.map(|volume| self.mount_point(volume)).collect()
        } else {
            vec![self.host_disk()]
        };
        for mount_point in mount_points {
            let mut cut = Command::new(&program);
            cut.arg(mount_point);
            Host::run(cut)?;
        }
        Ok(())
    }

    /// Whether the disk has failed.
    pub fn has_failed_disk(&self) -> bool {
        let disk = if self.has_volumes() {
            self.volume()
        } else {
            self.host_disk()
        };
        // Probe with a write, because cached data can still be read.
        let written = fs::write(disk.join("probe"), "");
        written.is_err_and(|error| error.raw_os_error() == Some(EIO))
    }

    /// Kills the host's processes and remounts its disk, which keeps only the flushed data.
    pub fn remount_disk(&mut self) -> Result<()> {
        self.kill_host()?;
        if self.has_volumes() {
            return self.remount_volumes();
        }
        for mount_point in [self.state_dir(), self.volume(), self.host_disk()] {
            unmount(&mount_point)?;
        }
        mount_file(&self.images().join("disk"), &self.host_disk())?;
        self.bind_folders()
    }

    /// The directory of the host's disk images.
    pub(super) fn images(&self) -> PathBuf {
        self.folder.join("images")
    }

    /// Keeps the images in memory. On the machine's disk, one host's writes would stall the others.
    fn mount_images(&self) -> Result<()> {
        fs::create_dir(self.images()).context("create the directory of the disk images")?;
        // No limit other than the sizes of the images.
        mount_tmpfs(&self.images(), 0)
    }

    /// The mount point of the host's disk.
    fn host_disk(&self) -> PathBuf {
        self.folder.join("host-disk")
    }

    /// Bind-mounts the state directory and the volume from the host's disk.
    fn bind_folders(&self) -> Result<()> {
        for (name, mount_point) in [("state", self.state_dir()), ("volume", self.volume())] {
            let mut bind = Command::new("mount");
            bind.arg("--bind");
            bind.arg(self.host_disk().join(name)).arg(mount_point);
            Host::run(bind)?;
        }
        Ok(())
    }

    fn mount_host_disk(&self, megabytes: u32) -> Result<()> {
        let disk = self.host_disk();
        fs::create_dir(&disk).context("create the mount point of the host's disk")?;
        make_disk(&self.images().join("disk"), megabytes)?;
        mount_file(&self.images().join("disk"), &disk)?;
        for name in ["state", "volume"] {
            let folder = disk.join(name);
            let mut install = Command::new("install");
            install.args(["-d", "-o", "postgres", "-g", "postgres", "-m", "0700"]);
            install.arg(folder);
            Host::run(install)?;
        }
        self.bind_folders()
    }

    fn fsfreeze(&self, flag: &str) -> Result<()> {
        let mut fsfreeze = Command::new("fsfreeze");
        fsfreeze.arg(flag).arg(self.mounted_volume()?);
        Host::run(fsfreeze).map(drop)
    }

    /// The volume's path. Fails unless it is a separate mount.
    pub(super) fn mounted_volume(&self) -> Result<PathBuf> {
        let mounts = fs::read_to_string("/proc/mounts").context("read mounts")?;
        let volume = self.volume();
        if !mounts.contains(&format!(" {} ", volume.display())) {
            bail!("{} is on the machine's own disk", volume.display());
        }
        Ok(volume)
    }

    /// Mounts a file system of limited size on the snapshot directory.
    pub fn limit_snapshots(&self, megabytes: u32) -> Result<()> {
        let mount_point = self.state_dir().join("snapshots");
        fs::create_dir_all(&mount_point).context("create the snapshot directory")?;
        mount_tmpfs(&mount_point, megabytes)
    }

    /// Mounts a separate file system on the volume.
    pub(crate) fn mount_disk(&self, disk: Disk) -> Result<()> {
        match disk {
            Disk::InMemory(megabytes) => mount_tmpfs(&self.volume(), megabytes),
            Disk::Block(megabytes) => {
                let disk = self.folder.join("disk");
                make_disk(&disk, megabytes)?;
                mount_file(&disk, &self.volume())?;
                chown_to_postgres(&self.volume())
            }
            Disk::Host(megabytes) => {
                self.mount_images()?;
                self.mount_host_disk(megabytes)
            }
            Disk::Volumes => {
                self.mount_images()?;
                self.create_volumes()
            }
        }
    }
}

/// Unmounts a file system as soon as it is no longer in use.
pub(super) fn unmount(mount_point: &Path) -> Result<()> {
    wait_until("the disk to be unmounted", UNMOUNT_TIMEOUT, || {
        let mut unmount = Command::new("umount");
        unmount.arg(mount_point);
        Host::run(unmount)
            .map(drop)
            .map_err(|error| format!("{error:#}"))
    })
}

/// Mounts a tmpfs owned by `postgres`.
fn mount_tmpfs(mount_point: &Path, megabytes: u32) -> Result<()> {
    let mut mount = Command::new("mount");
    mount.args([
        "-t",
        "tmpfs",
        "-o",
        &format!("size={megabytes}m,mode=0755"),
        "matriarch-test",
    ]);
    mount.arg(mount_point);
    Host::run(mount)?;
    chown_to_postgres(mount_point)
}

/// Creates an ext4 disk image.
pub(crate) fn make_disk(file: &Path, megabytes: u32) -> Result<()> {
    let disk = fs::File::create_new(file).context("create the disk image")?;
    disk.set_len(u64::from(megabytes) << 20)
        .context("resize the disk image")?;
    let mut format = Command::new("mkfs.ext4");
    format.arg("-q").arg(file);
    Host::run(format).map(drop)
}

/// Mounts a disk image. The loop device is released on unmount, and deleted files free space in the
/// image.
pub(crate) fn mount_file(file: &Path, mount_point: &Path) -> Result<()> {
    mount_loop(file, mount_point)?;
    let probe = tempfile::tempfile_in(mount_point).map(drop);
    if probe.is_err_and(|error| error.raw_os_error() == Some(EIO)) {
        // A mount namespace of another test keeps the failed file system alive, and `mount` has
        // reused it. A new file gets a new loop device.
        unmount(mount_point)?;
        let (mut copy, new) = (Command::new("cp"), file.with_extension("new"));
        copy.arg("--sparse=always").arg(file).arg(&new);
        Host::run(copy)?;
        fs::rename(new, file)?;
        mount_loop(file, mount_point)?;
    }
    Ok(())
}

fn mount_loop(file: &Path, mount_point: &Path) -> Result<()> {
    let mut mount = Command::new("mount");
    mount.args(["-o", "loop,noatime,discard"]);
    mount.arg(file).arg(mount_point);
    Host::run(mount).map(drop)
}
