//! A container that boots systemd, with the binaries and the units of `config/` installed as a
//! package would install them.
//!
//! The container shares the network namespace and cgroup of its simulated host, so host faults
//! affect it too. Its `/usr` is the machine's own, overlaid with our binaries; only `/etc` and
//! `/var` are created. It therefore has the libraries that the binaries were linked against, needs
//! no download and starts quickly.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};

use crate::cluster::config::TOKEN;
use crate::cluster::host::Host;
use crate::cluster::write_private;
use crate::programs;

/// The state directory that the unit creates.
pub const STATE_DIR: &str = "/var/lib/clusterd";
/// The data directory.
pub const DATA_DIR: &str = "/var/lib/postgresql/main";

const BINARIES: [&str; 3] = ["clusterd", "clusterd-guard", "clusterctl"];
/// Installed and enabled. The guard's unit does not start on a member without guard.env.
const UNITS: [&str; 2] = ["clusterd-guard.service", "clusterd.service"];
/// Not needed in a container without logins, a console or devices.
const MASKED: [&str; 6] = [
    "console-getty.service",
    "dbus.service",
    "dbus.socket",
    "getty.target",
    "systemd-logind.service",
    "systemd-repart.service",
];

/// A systemd-nspawn container.
#[derive(Clone, Debug)]
pub struct SystemdContainer {
    root: PathBuf,
    host: Host,
    machine: String,
}

impl SystemdContainer {
    /// Creates the root directory of the container `machine` below `folder`, without booting it.
    pub fn install(
        folder: &Path,
        host: &Host,
        machine: &str,
        toml: &str,
        is_witness: bool,
    ) -> Result<Self> {
        for program in ["/usr/bin/systemd-nspawn", "/usr/lib/systemd/systemd"] {
            ensure!(
                Path::new(program).exists(),
                "{program} is not installed (cargo xtask setup installs systemd-container)"
            );
        }
        let container = Self {
            root: folder.join("root"),
            host: host.clone(),
            machine: machine.to_owned(),
        };
        container.make_tree()?;
        container.make_etc()?;
        container.install_units()?;
        write_private(&container.root.join("etc/clusterd/clusterd.toml"), toml)?;
        write_private(&container.root.join("etc/clusterd/admin-token"), TOKEN)?;
        if !is_witness {
            let text = format!("CLUSTERD_DATA_DIR={DATA_DIR}\nCLUSTERD_OS_USER=postgres\n");
            container.write("etc/clusterd/guard.env", &text)?;
        }
        Ok(container)
    }

    fn make_tree(&self) -> Result<()> {
        let folders = [
            "dev",
            "etc/clusterd",
            "etc/systemd/system/multi-user.target.wants",
            "proc",
            "root",
            "run",
            "sys",
            "tmp",
            "usr",
            "var/lib",
            "var/log/journal",
        ];
        for folder in folders {
            let path = self.root.join(folder);
            fs::create_dir_all(&path).with_context(|| format!("create {}", path.display()))?;
        }
        for name in ["bin", "sbin", "lib", "lib32", "lib64", "libx32"] {
            match fs::read_link(Path::new("/").join(name)) {
                Ok(target) => symlink(target, self.root.join(name)).context("link into /usr")?,
                Err(_) if Path::new("/").join(name).exists() => {
                    bail!("/{name} is not a symlink: only a system with a merged /usr is supported")
                }
                Err(_) => {}
            }
        }
        let mut install = Command::new("install");
        install.args(["-d", "-o", "postgres", "-g", "postgres", "-m", "0755"]);
        install.arg(self.root.join("var/lib/postgresql"));
        install.arg(self.root.join("etc/pgbouncer/clusterd"));
        Host::run(install)?;
        for name in BINARIES {
            let stub = self.layer().join("bin").join(name);
            fs::create_dir_all(stub.parent().context("the path has no parent")?)?;
            fs::write(&stub, "").with_context(|| format!("create {}", stub.display()))?;
        }
        Ok(())
    }

    /// Creates a minimal `/etc`, so that none of the machine's other services start.
    fn make_etc(&self) -> Result<()> {
        for name in ["passwd", "group", "os-release", "ld.so.cache"] {
            let (from, to) = (
                Path::new("/etc").join(name),
                self.root.join("etc").join(name),
            );
            fs::copy(&from, &to).with_context(|| format!("copy {}", from.display()))?;
        }
        let id =
            fs::read_to_string("/proc/sys/kernel/random/uuid").context("generate a machine ID")?;
        // Without a machine ID, systemd assumes a first boot and enables the units in /usr.
        self.write("etc/machine-id", &id.replace('-', ""))?;
        self.write("etc/hostname", &format!("{}\n", self.host.name))?;
        self.write("etc/hosts", "127.0.0.1 localhost\n::1 localhost\n")?;
        self.write(
            "etc/nsswitch.conf",
            "passwd: files\ngroup: files\nhosts: files\n",
        )
    }

    fn install_units(&self) -> Result<()> {
        let system = self.root.join("etc/systemd/system");
        let samples = Path::new(env!("CARGO_MANIFEST_DIR")).join("../config");
        for unit in UNITS {
            fs::copy(samples.join(unit), system.join(unit))
                .with_context(|| format!("install {unit}"))?;
            symlink(
                Path::new("..").join(unit),
                system.join("multi-user.target.wants").join(unit),
            )
            .with_context(|| format!("enable {unit}"))?;
        }
        for unit in MASKED {
            symlink("/dev/null", system.join(unit)).with_context(|| format!("mask {unit}"))?;
        }
        let default = "/usr/lib/systemd/system/multi-user.target";
        symlink(default, system.join("default.target")).context("set the default target")
    }

    fn write(&self, name: &str, text: &str) -> Result<()> {
        let path = self.root.join(name);
        fs::write(&path, text).with_context(|| format!("write {}", path.display()))
    }

    fn layer(&self) -> PathBuf {
        self.root.with_file_name("usr-layer")
    }

    /// The command that boots the container and runs until it shuts down.
    pub(crate) fn command(&self) -> Result<Command> {
        let mut command = boot_command(&self.host, &self.root, &self.machine);
        command.arg(format!("--overlay-ro=/usr:{}:/usr", self.layer().display()));
        for name in BINARIES {
            let program = programs::binary_path(name)?;
            let program = program
                .canonicalize()
                .context("resolve the binary's path")?;
            command.arg(format!("--bind-ro={}:/usr/bin/{name}", program.display()));
        }
        Ok(command)
    }

    /// Checks that systemd has finished booting; the error is its current state.
    pub(crate) fn is_up(&self) -> Result<(), String> {
        has_booted(self.run(&["systemctl", "is-system-running"]))
    }

    /// Runs a command in the container and returns its output.
    pub fn run(&self, arguments: &[&str]) -> Result<String> {
        let mut command = Command::new("nsenter");
        command.args(["--target", &init_pid(&self.host)?.to_string()]);
        command.args(NSENTER).args(arguments);
        Host::run(command)
    }

    /// Returns a property of a unit.
    pub fn property(&self, unit: &str, name: &str) -> Result<String> {
        let output = self.run(&["systemctl", "show", "--value", "--property", name, unit])?;
        Ok(output.trim().to_owned())
    }

    /// Returns the journal of both units. Works after shutdown too.
    pub fn journal(&self) -> Result<String> {
        let mut read = Command::new("journalctl");
        read.arg("--directory")
            .arg(self.root.join("var/log/journal"));
        read.args(["--no-pager", "--quiet", "--output=cat"]);
        read.args(["--unit=clusterd.service", "--unit=clusterd-guard.service"]);
        Host::run(read)
    }
}

/// The options with which `nsenter` enters a container.
pub(crate) const NSENTER: [&str; 9] = [
    "--mount", "--uts", "--ipc", "--net", "--pid", "--cgroup", "--root", "--wdns=/", "--",
];

/// The command that boots the directory `root` on a host and runs until it shuts down.
pub(crate) fn boot_command(host: &Host, root: &Path, machine: &str) -> Command {
    let mut command = host.command(Path::new("systemd-nspawn"));
    // Do not register with the machine's service manager. Use only cgroup v2, even on a hybrid
    // system.
    command.env("SYSTEMD_NSPAWN_UNIFIED_HIERARCHY", "1");
    command.args(["--quiet", "--boot", "--register=no", "--keep-unit"]);
    command.args(["--settings=no", "--console=passive", "--link-journal=no"]);
    command.args(["--resolv-conf=off", "--timezone=off"]);
    // Unlike a real host, a container denies locked memory, new addresses and `pidfd_getfd` by default.
    command.arg("--capability=CAP_IPC_LOCK,CAP_NET_ADMIN");
    command.arg("--system-call-filter=pidfd_getfd");
    command.arg(format!("--directory={}", root.display()));
    command.arg(format!("--machine={machine}"));
    command
}

/// Interprets the result of `systemctl is-system-running`; the error is systemd's current state.
pub(crate) fn has_booted(state: Result<String>) -> Result<(), String> {
    match state.map_err(|error| format!("{error:#}")) {
        // Unrelated units may fail in a container.
        Err(output) if !output.contains("degraded") => Err(output),
        _ => Ok(()),
    }
}

/// The PID of the init process of the host's container, as seen from outside.
pub(crate) fn init_pid(host: &Host) -> Result<i32> {
    let is_first = |pid: i32| {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
        let line = status.lines().find(|line| line.starts_with("NSpid:"));
        line.is_some_and(|line| {
            let numbers: Vec<&str> = line.split_whitespace().collect();
            numbers.len() > 2 && numbers.last() == Some(&"1")
        })
    };
    let all = host.processes();
    let found = all
        .iter()
        .find(|(pid, name)| name == "systemd" && is_first(*pid));
    found
        .map(|(pid, _)| *pid)
        .with_context(|| format!("systemd is not running on {}: {all:?}", host.name))
}
