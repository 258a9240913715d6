//! Builds the container image, and runs the shipped Compose file with Podman in a network namespace.
//!
//! Podman's storage is in the cache, so that the image's packages are installed only once.

use std::fs::{self, File};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result};
use tempfile::TempDir;
use tokio::runtime::Runtime;

use crate::cluster::host::Host;
use crate::cluster::runtime_in;
use crate::{orphans, programs};

/// The name of the Compose project, and of its network namespace.
pub const PROJECT: &str = "matriarch-compose";
const BASE: &str = "localhost/debian-base";
const BINARIES: [&str; 4] = [
    "clusterctl",
    "clusterd",
    "clusterd-backup",
    "clusterd-guard",
];

/// Runs when its stdin closes, also after the test was killed. `$0` is the namespace.
const CLEAN_UP: &str = r#"
cat >/dev/null
podman() { nsenter --net="/run/netns/$0" podman "$@"; }
podman unpause --all; podman rm --all --force --time 0; podman volume rm --all
podman network prune --force; podman image prune --force
ip netns delete "$0"
"#;

/// A directory with the Compose file. Dropping it removes the containers and their volumes.
#[derive(Debug)]
pub struct Compose {
    /// Its threads reach the published ports.
    pub runtime: Runtime,
    folder: TempDir,
    cleaner: Child,
    _lock: File,
}

fn podman_folder() -> PathBuf {
    programs::cache().join("podman")
}

fn sources() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../config/container")
}

/// A shell that uses the tests' own Podman configuration.
fn shell(script: &str) -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", script, PROJECT]);
    command.env("CONTAINERS_CONF", podman_folder().join("containers.conf"));
    command.env(
        "CONTAINERS_STORAGE_CONF",
        podman_folder().join("storage.conf"),
    );
    command
}

/// These settings also work on a machine without systemd, and with low hard limits.
fn configure_podman() -> Result<()> {
    let (folder, run) = (podman_folder(), "/run/matriarch-podman");
    let path = folder.display();
    let containers = format!(
        "[containers]\ndefault_ulimits = ['nofile=4096:4096', 'nproc=4096:4096']\nlog_driver = 'k8s-file'\n\
         [network]\nnetwork_backend = 'netavark'\nnetwork_config_dir = '{path}/networks'\n\
         [engine]\nruntime = 'runc'\ncgroup_manager = 'cgroupfs'\nevents_logger = 'file'\ntmp_dir = '{run}/libpod'\n"
    );
    fs::write(folder.join("containers.conf"), containers)?;
    let storage = format!(
        "[storage]\ndriver = 'overlay'\ngraphroot = '{path}/storage'\nrunroot = '{run}/storage'\n"
    );
    Ok(fs::write(folder.join("storage.conf"), storage)?)
}

impl Compose {
    /// Builds the image from the binaries under test. Starts no container.
    pub fn prepare() -> Result<Self> {
        fs::create_dir_all(podman_folder())?;
        let lock = File::create(podman_folder().join("lock"))?;
        lock.lock()?;
        configure_podman()?;
        Host::run(shell(
            r#"[ -e "/run/netns/$0" ] || ip netns add "$0"; ip -n "$0" link set lo up"#,
        ))?;
        let mut cleaner = shell(CLEAN_UP);
        cleaner
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        let compose = Compose {
            runtime: runtime_in(Some(PROJECT.to_owned()))?,
            folder: tempfile::tempdir()?,
            cleaner: orphans::spawn(cleaner.process_group(0))?,
            _lock: lock,
        };
        compose.build()?;
        fs::create_dir(compose.project())?;
        fs::copy(
            sources().join("compose.yaml"),
            compose.project().join("compose.yaml"),
        )?;
        Ok(compose)
    }

    /// Compose names the project after this directory.
    fn project(&self) -> PathBuf {
        self.folder.path().join(PROJECT)
    }

    fn build(&self) -> Result<()> {
        let bin = self.folder.path().join("bin");
        fs::create_dir(&bin)?;
        for name in BINARIES {
            let mut strip = Command::new("strip");
            strip
                .arg("-o")
                .arg(bin.join(name))
                .arg(programs::binary_path(name)?);
            Host::run(strip)?;
        }
        // apt needs the machine's network.
        let mut build = shell(&format!(
            r#"{{ podman image exists {BASE} || podman import "$1" {BASE}; }} &&
               podman build --format docker --network host --build-arg BASE={BASE} --tag matriarch --file "$2" "$3""#
        ));
        build.arg(programs::cache().join("container-base/debian.tar"));
        build
            .arg(sources().join("Containerfile"))
            .arg(self.folder.path());
        Host::run(build).map(drop).context("build the image")
    }

    /// Runs a script in the project's directory and namespace, and returns its output.
    pub fn sh(&self, script: &str) -> Result<String> {
        let mut command = shell(r#"exec nsenter --net="/run/netns/$0" sh -ec "$1""#);
        command.arg(script).current_dir(self.project());
        Ok(Host::run(command)?.trim().to_owned())
    }

    /// Runs a command line in the container of a service.
    pub fn exec(&self, service: &str, line: &str) -> Result<String> {
        self.sh(&format!("podman exec {} {line}", container(service)))
    }
}

/// The name of a service's container.
pub fn container(service: &str) -> String {
    format!("{PROJECT}_{service}_1")
}

impl Drop for Compose {
    fn drop(&mut self) {
        drop(self.cleaner.stdin.take());
        // An error means that it has already exited.
        let _ = self.cleaner.wait();
    }
}
