//! Disks of members that are not the machine's own: small ones that can be filled, and real ones that can
//! be made to stand still, to fail, and to lose what was not flushed when the power is cut.
//!
//! What writes to a disk that stands still cannot be killed; the cleaner lets all disks go on first.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail};

use crate::cluster::Cluster;
use crate::host::Host;
use crate::member::{Member, give_to_postgres};
use crate::native::{Program, compile};
use crate::wait::wait_until;

/// What fills a volume.
const BALLAST: &str = "ballast";

/// What the kernel answers for a file system that was shut down.
const EIO: i32 = 5;
/// A killed process holds its files a moment longer.
const LET_GO: Duration = Duration::from_secs(10);

/// What a member's volume lies on.
#[derive(Clone, Copy, Debug)]
pub enum Disk {
    /// A file system in memory. Unit: megabytes.
    InMemory(u32),
    /// A file system on a block device. Unit: megabytes.
    Block(u32),
    /// The same, and the daemon's own state lies on it, too: everything the host keeps. Unit: megabytes.
    Host(u32),
}

impl Cluster {
    /// Cuts the power of all hosts at once: no member sees another fail, and unflushed writes are lost.
    /// The hosts stay down.
    ///
    /// # Errors
    /// As [`Member::cut_power`].
    pub fn cut_power(&mut self) -> Result<()> {
        self.members
            .iter()
            .try_for_each(|member| member.host.freeze())?;
        self.members.iter().try_for_each(Member::fail_disk)?;
        for member in &mut self.members {
            member.mend_disk()?;
            member.host.thaw()?;
        }
        Ok(())
    }
}

impl Member {
    /// Fills its volume to the last byte; the file to remove to make room again.
    ///
    /// # Errors
    /// The volume has no limit of its own: see [`crate::Wanted::small_disks`].
    pub fn fill_disk(&self) -> Result<PathBuf> {
        let volume = self.own_volume()?;
        let ballast = volume.join(BALLAST);
        let file = fs::File::create(&ballast).context("make a file on the volume")?;
        let block = [0_u8; 4096];
        let mut written = std::io::BufWriter::with_capacity(4096, &file);
        while std::io::Write::write_all(&mut written, &block).is_ok() {}
        // What did not fit is thrown away with the buffer.
        let _ = written.into_parts();
        Ok(ballast)
    }

    /// Takes away what fills its volume, if anything does.
    ///
    /// # Errors
    /// It could not be removed.
    pub fn free_disk(&self) -> Result<()> {
        match fs::remove_file(self.volume().join(BALLAST)) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                Err(error).context("make room on the volume")
            }
            _ => Ok(()),
        }
    }

    /// Nothing is written to its volume any more, and whoever tries waits; reading goes on.
    ///
    /// # Errors
    /// The volume is no block device: see [`crate::Wanted::block_disks`].
    pub fn freeze_disk(&self) -> Result<()> {
        self.fsfreeze("--freeze")
    }

    /// Lets everybody write on.
    ///
    /// # Errors
    /// It does not stand still.
    pub fn thaw_disk(&self) -> Result<()> {
        self.fsfreeze("--unfreeze")
    }

    /// The host loses its power: every process is gone at once, and so is whatever its disk was not told to
    /// flush. Its disk is there again afterwards.
    ///
    /// # Errors
    /// Not everything lies on a disk of its own: see [`crate::Wanted::host_disks`].
    pub fn cut_power(&mut self) -> Result<()> {
        self.fail_disk()?;
        self.mend_disk()
    }

    /// Its disk answers every read and write with an error, for good.
    ///
    /// # Errors
    /// As [`Member::cut_power`].
    pub fn fail_disk(&self) -> Result<()> {
        let program = self.folder.join("cut_power");
        if !program.exists() {
            compile(Program::CutPower, &program)?;
        }
        self.own_volume()?;
        let mut cut = Command::new(program);
        cut.arg(self.host_disk());
        Host::run(cut).map(drop)
    }

    /// Whether its disk fails.
    pub fn has_failed_disk(&self) -> bool {
        // What was read before is still there to read.
        let written = fs::write(self.host_disk().join("probe"), "");
        written.is_err_and(|error| error.raw_os_error() == Some(EIO))
    }

    /// Starts the host again with a disk that works and holds what was flushed: what ran on it is gone.
    ///
    /// # Errors
    /// It could not be mounted.
    pub fn mend_disk(&mut self) -> Result<()> {
        self.kill_host()?;
        for place in [self.state_dir(), self.volume(), self.host_disk()] {
            wait_until("a disk is let go", LET_GO, || {
                let mut unmount = Command::new("umount");
                unmount.arg(&place);
                Host::run(unmount).map_err(|error| format!("{error:#}"))
            })?;
        }
        mount_file(&self.folder.join("disk"), &self.host_disk())?;
        self.bind_folders()
    }

    /// Where the disk of a whole host is mounted.
    fn host_disk(&self) -> PathBuf {
        self.folder.join("host-disk")
    }

    /// State and volume are folders of the host's disk.
    fn bind_folders(&self) -> Result<()> {
        for (name, place) in [("state", self.state_dir()), ("volume", self.volume())] {
            let mut bind = Command::new("mount");
            bind.arg("--bind");
            bind.arg(self.host_disk().join(name)).arg(place);
            Host::run(bind)?;
        }
        Ok(())
    }

    fn mount_host_disk(&self, megabytes: u32) -> Result<()> {
        let disk = self.host_disk();
        fs::create_dir(&disk).context("make the place of a host's disk")?;
        make_disk(&self.folder.join("disk"), megabytes)?;
        mount_file(&self.folder.join("disk"), &disk)?;
        for name in ["state", "volume"] {
            let folder = disk.join(name);
            let mut install = Command::new("install");
            install.args(["-d", "-o", "postgres", "-g", "postgres", "-m", "0700"]);
            install.arg(folder);
            Host::run(install)?;
        }
        self.bind_folders()
    }

    fn fsfreeze(&self, what: &str) -> Result<()> {
        let mut fsfreeze = Command::new("fsfreeze");
        fsfreeze.arg(what).arg(self.own_volume()?);
        Host::run(fsfreeze).map(drop)
    }

    /// The volume, if it is not the machine's own disk.
    fn own_volume(&self) -> Result<PathBuf> {
        let mounts = fs::read_to_string("/proc/mounts").context("read mounts")?;
        let volume = self.volume();
        if !mounts.contains(&format!(" {} ", volume.display())) {
            bail!("{} is on the machine's own disk", volume.display());
        }
        Ok(volume)
    }

    /// Puts a file system of limited size where its snapshots lie.
    ///
    /// # Errors
    /// Not root.
    pub fn limit_snapshots(&self, megabytes: u32) -> Result<()> {
        let place = self.state_dir().join("snapshots");
        fs::create_dir_all(&place).context("make the folder of snapshots")?;
        mount_tmpfs(&place, megabytes)
    }

    /// Puts a file system of its own under the volume.
    ///
    /// # Errors
    /// Not root, or no loop device.
    pub(crate) fn mount_disk(&self, disk: Disk) -> Result<()> {
        match disk {
            Disk::InMemory(megabytes) => mount_tmpfs(&self.volume(), megabytes),
            Disk::Block(megabytes) => {
                let disk = self.folder.join("disk");
                make_disk(&disk, megabytes)?;
                mount_file(&disk, &self.volume())?;
                give_to_postgres(&self.volume())
            }
            Disk::Host(megabytes) => self.mount_host_disk(megabytes),
        }
    }
}

/// It belongs to user postgres.
fn mount_tmpfs(place: &Path, megabytes: u32) -> Result<()> {
    let mut mount = Command::new("mount");
    mount.args([
        "-t",
        "tmpfs",
        "-o",
        &format!("size={megabytes}m,mode=0755"),
        "matriarch-test",
    ]);
    mount.arg(place);
    Host::run(mount)?;
    give_to_postgres(place)
}

/// A file that is a disk.
pub(crate) fn make_disk(file: &Path, megabytes: u32) -> Result<()> {
    let disk = fs::File::create_new(file).context("make the file of a disk")?;
    disk.set_len(u64::from(megabytes) << 20)
        .context("make the file of a disk as large as the disk")?;
    let mut format = Command::new("mkfs.ext4");
    format.arg("-q").arg(file);
    Host::run(format).map(drop)
}

/// The device goes away with the mount; what is deleted on it takes no room.
pub(crate) fn mount_file(file: &Path, place: &Path) -> Result<()> {
    let mut mount = Command::new("mount");
    mount.args(["-o", "loop,noatime,discard"]);
    mount.arg(file).arg(place);
    Host::run(mount).map(drop)
}
