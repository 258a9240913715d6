//! Fresh Debian hosts for the installation tests: systemd containers with their own addresses, on
//! which nothing of Matriarch or PostgreSQL is installed.

pub mod admin;
mod machine;
pub mod majors;
pub mod pgdg;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use anyhow::{Context, Result, ensure};

use crate::cluster::host::Host;
use crate::faults::network::Network;
use crate::reaper::{Reaper, cgroup_root, scratch, sweep};

pub use machine::Machine;

/// The path of the Debian package on every host.
pub const PACKAGE: &str = "/root/matriarch.deb";

/// The host that has become a layer of the others.
const TEMPLATE: &str = "template";

/// The Debian package that `cargo xtask test` built from the binaries under test.
pub fn package() -> Result<PathBuf> {
    let variable = "MATRIARCH_PACKAGE";
    let path = std::env::var_os(variable).with_context(|| {
        format!("{variable} is not set; run this test with `cargo xtask test --only NAME`")
    })?;
    fs::canonicalize(path).with_context(|| format!("resolve {variable}"))
}

/// Hosts on one network without a default route or DNS. They are removed when this is dropped.
#[derive(Debug)]
pub struct Machines {
    prefix: String,
    folder: PathBuf,
    group: PathBuf,
    network: Network,
    clients: Host,
    /// The read-only layers of a new host's file system, topmost first.
    layers: Vec<PathBuf>,
    all: Mutex<Vec<Machine>>,
    expected_errors: Mutex<Vec<String>>,
    // Must be dropped last: it kills the remaining processes and removes the directory.
    _reaper: Reaper,
}

impl Machines {
    /// Creates and boots the hosts. They get the addresses 10.77.0.1, 10.77.0.2 and so on.
    pub fn boot(names: &[&str]) -> Result<Self> {
        Self::empty("image")?.with_hosts(names)
    }

    /// Like [`Self::boot`], on Debian 13.
    pub fn boot_debian_13(names: &[&str]) -> Result<Self> {
        Self::empty("image-13")?.with_hosts(names)
    }

    fn with_hosts(self, names: &[&str]) -> Result<Self> {
        for name in names {
            self.add(name)?;
        }
        Ok(self)
    }

    /// Creates the network, for hosts of this image in the cache.
    fn empty(image: &str) -> Result<Self> {
        let image = crate::programs::cache().join(image);
        ensure!(
            image.exists(),
            "{image:?} is missing; run `cargo xtask setup --all`"
        );
        static NUMBER: AtomicU32 = AtomicU32::new(1);
        sweep()?;
        let number = NUMBER.fetch_add(1, Ordering::SeqCst);
        let prefix = format!("mt{}-d{number}", std::process::id());
        let (group, folder) = (cgroup_root()?.join(&prefix), scratch().join(&prefix));
        let reaper = Reaper::start(&group, &prefix, &folder)?;
        let shared = folder.join("shared");
        fs::create_dir_all(&shared).context("create the hosts' directory")?;
        fs::set_permissions(&shared, fs::Permissions::from_mode(0o1777))?;
        let network = Network::new(&prefix, None)?;
        let clients = Host {
            name: "clients".to_owned(),
            address: network.client_address(),
            namespace: Some(network.hub()),
            mounts: None,
            cgroup: group.join("clients"),
        };
        fs::create_dir_all(&clients.cgroup).context("create a cgroup (requires root)")?;
        Ok(Self {
            prefix,
            folder,
            group,
            network,
            clients,
            layers: vec![image],
            all: Mutex::default(),
            expected_errors: Mutex::default(),
            _reaper: reaper,
        })
    }

    /// Runs `script` on a fresh host, of which every host added later is a copy.
    pub fn from_template(script: &str) -> Result<Self> {
        Self::empty("image")?.with_template(script)
    }

    /// Like [`Self::from_template`], on Debian 13 with the drivers of the test applications.
    pub fn debian_13(template_script: &str) -> Result<Self> {
        Self::empty("image-13")?.with_template(template_script)
    }

    /// Like [`Self::from_template`], on Debian 13 with application frameworks.
    pub fn with_frameworks(template_script: &str) -> Result<Self> {
        Self::empty("image-frameworks")?.with_template(template_script)
    }

    fn with_template(mut self, script: &str) -> Result<Self> {
        let template = self.add(TEMPLATE)?;
        template.sh(script)?;
        self.layers.insert(0, template.into_layer()?);
        Ok(self)
    }

    /// Allows ERROR lines that contain `text`, which would otherwise fail [`Self::finish`].
    pub fn expect_error(&self, text: &str) {
        lock(&self.expected_errors).push(text.to_owned());
    }

    /// Fails if any host has logged a panic or an ERROR that [`Self::expect_error`] did not allow.
    pub fn require_no_errors(&self) -> Result<()> {
        let errors = self.unexpected_errors()?;
        ensure!(errors.is_empty(), "unexpected ERROR lines: {errors:#?}");
        Ok(())
    }

    /// The lines for which [`Self::require_no_errors`] fails, each with its host.
    pub(crate) fn unexpected_errors(&self) -> Result<Vec<String>> {
        let mut errors = Vec::new();
        // The other hosts have inherited its journal.
        for machine in self.list().iter().filter(|it| it.name() != TEMPLATE) {
            let lines = machine.unexpected_errors(&lock(&self.expected_errors))?;
            errors.extend(
                lines
                    .iter()
                    .map(|line| format!("{}: {line}", machine.name())),
            );
        }
        Ok(errors)
    }

    /// Ends a successful test with [`Self::require_no_errors`].
    pub fn finish(self) -> Result<()> {
        self.require_no_errors()?;
        self.remove();
        Ok(())
    }

    /// Removes the hosts without checking or printing their journals.
    pub fn remove(self) {
        self.list().clear();
    }

    /// Creates and boots one more host.
    pub fn add(&self, name: &str) -> Result<Machine> {
        let number = u8::try_from(self.list().len() + 1).context("too many hosts")?;
        let (namespace, address) = self.network.add_host(name, number)?;
        let host = Host {
            name: name.to_owned(),
            address,
            namespace: Some(namespace),
            mounts: None,
            cgroup: self.group.join(name),
        };
        let machine = Machine::create(host, &self.prefix, &self.folder, &self.layers)?;
        self.list().push(machine.clone());
        machine.power_on()?;
        Ok(machine)
    }

    /// The host of this name.
    pub fn get(&self, name: &str) -> Result<Machine> {
        let all = self.list();
        let found = all.iter().find(|machine| machine.name() == name);
        found.cloned().with_context(|| format!("no host {name}"))
    }

    /// A scratch directory on the test machine.
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// The directory that every host has at `/srv/shared`.
    pub fn shared(&self) -> PathBuf {
        self.folder.join("shared")
    }

    /// A command that runs a program of the test machine on the hosts' network.
    pub fn outside(&self, program: &str) -> Command {
        self.clients.command(Path::new(program))
    }

    /// The test machine's place on the hosts' network.
    pub(crate) fn clients(&self) -> &Host {
        &self.clients
    }

    fn list(&self) -> MutexGuard<'_, Vec<Machine>> {
        lock(&self.all)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Drop for Machines {
    /// Prints the end of each host's journal. The test runner shows it only if the test failed.
    fn drop(&mut self) {
        for machine in self.list().iter() {
            eprintln!("--- {}\n{}", machine.name(), machine.journal(80));
        }
    }
}
