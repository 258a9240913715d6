//! Gives each host its own shared memory, PostgreSQL libraries, locales and wall clock, so that a
//! [`super::host_fault::HostFault`] changes only files in the member's directory.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use crate::cluster::host::Host;
use crate::{Cluster, ClusterBuilder, Member, WAIT_TIMEOUT, native};

/// A locale that exists only on these hosts. It is a copy of `C.utf8`, which needs no compiling.
pub const LOCALE: &str = "en_US.utf8";
/// The library that every session loads.
pub(super) const LIBRARY: &str = "auto_explain";
/// The size of each host's volume, in megabytes.
const VOLUME_MEGABYTES: u32 = 1500;

/// Runs in a host's mount namespace. `$1` is the member's directory, `$2` the cluster's, and `$3`
/// the directory of PostgreSQL's libraries.
const MOUNTS: &str = r#"
set -e
cd "$1"
install -d -m 1777 shm
mkdir -p locales server/lib
cp "$3"/*.so server/lib
cp -rL /usr/lib/locale/C.utf8 locales/C.utf8
cp -rL /usr/lib/locale/C.utf8 "locales/$4"
mount --bind server/lib "$3"
mount --bind locales /usr/lib/locale
# The cluster may itself be in /dev/shm, and must stay visible.
case "$2" in /dev/shm/*)
  mkdir -p "shm/${2#/dev/shm/}"
  mount --rbind "$2" "shm/${2#/dev/shm/}"
esac
mount --rbind shm /dev/shm
"#;

impl ClusterBuilder {
    /// Like [`Self::start`], on hosts that support every host fault.
    pub fn start_with_private_files(self) -> Result<Cluster> {
        // Host names come with a mount namespace for each host.
        let builder = self.host_names().fake_clocks();
        let mut cluster = builder.small_disks(VOLUME_MEGABYTES).make()?;
        for member in 0..cluster.members.len() {
            cluster.mount_private_files(member)?;
            cluster.configure_server(member)?;
        }
        cluster.start_all()?;
        cluster.wait_replicating(WAIT_TIMEOUT)?;
        Ok(cluster)
    }
}

impl Cluster {
    fn mount_private_files(&self, member: usize) -> Result<()> {
        let member = &self.members[member];
        ensure!(
            member.host.mounts.is_some() && member.host.namespace.is_some(),
            "{} shares its mounts with the machine",
            member.name
        );
        let mut mount = member.host.command(Path::new("sh"));
        mount.args(["-c", MOUNTS, "mounts"]);
        mount.args([&member.folder, &self.folder]);
        mount.arg(member.bin.with_file_name("lib")).arg(LOCALE);
        Host::run(mount).map(drop)
    }

    /// Makes the server use the private files, and run under libfaketime.
    fn configure_server(&self, index: usize) -> Result<()> {
        let member = &self.members[index];
        member.step_server_clock(0)?;
        let environment = [
            format!("LD_PRELOAD={}", libfaketime()?.display()),
            format!("FAKETIME_TIMESTAMP_FILE={}", member.faketime().display()),
            "FAKETIME_CACHE_DURATION=1 FAKETIME_DONT_FAKE_MONOTONIC=1 NO_FAKE_STAT=1".to_owned(),
        ];
        let bin = member.folder.join("server/bin");
        native::wrap_server(&member.bin, &bin, &environment)?;
        let line = |path: &Path| format!("bin_dir = \"{}\"", path.display());
        self.edit_config(index, &line(&member.bin), &line(&bin))?;
        let parameters = format!("\"posix\"\nsession_preload_libraries = \"{LIBRARY}\"");
        self.edit_config(index, "\"mmap\"", &parameters)
    }
}

impl Member {
    /// The directory that the host sees as `/dev/shm`.
    pub(super) fn shared_memory(&self) -> PathBuf {
        self.folder.join("shm")
    }

    /// The host's copy of [`LIBRARY`].
    pub(super) fn library(&self) -> PathBuf {
        self.folder.join(format!("server/lib/{LIBRARY}.so"))
    }

    /// The host's copy of [`LOCALE`].
    pub(super) fn locale(&self) -> PathBuf {
        self.folder.join("locales").join(LOCALE)
    }

    /// Sets the offset of PostgreSQL's wall clock, which follows within two seconds.
    pub(super) fn step_server_clock(&self, seconds: i64) -> Result<()> {
        // libfaketime must never read a partial file.
        let next = self.faketime().with_extension("next");
        fs::write(&next, format!("{seconds:+}\n"))?;
        fs::rename(next, self.faketime()).context("replace libfaketime's file")
    }

    fn faketime(&self) -> PathBuf {
        self.folder.join("faketime")
    }
}

fn libfaketime() -> Result<PathBuf> {
    let machine = std::env::consts::ARCH;
    let path = format!("/usr/lib/{machine}-linux-gnu/faketime/libfaketime.so.1");
    ensure!(
        Path::new(&path).exists(),
        "libfaketime is not installed (run `cargo xtask setup`)"
    );
    Ok(path.into())
}
