//! One fresh host: a systemd container whose root directory is an overlay on the shared image.

use std::fs;
use std::os::unix::fs::symlink;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::{PACKAGE, package};
use crate::cluster::WAIT_TIMEOUT;
use crate::cluster::host::{Host, log_file};
use crate::cluster::{logs, systemd};
use crate::faults::network::{self, Cut};
use crate::programs::cache;
use crate::wait::wait_until;

/// Not needed without a console, and the timers would start work at random times.
const MASKED: [&str; 3] = ["console-getty.service", "getty.target", "timers.target"];
const PATH: &str = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// A Debian host.
#[derive(Clone, Debug)]
pub struct Machine {
    host: Host,
    container: String,
    root: PathBuf,
    shared: PathBuf,
}

impl Machine {
    /// Creates the host's file system below `folder`, without booting it. `layers` are its
    /// read-only directories, topmost first.
    pub(super) fn create(
        host: Host,
        prefix: &str,
        folder: &Path,
        layers: &[PathBuf],
    ) -> Result<Self> {
        let [root, upper, work] =
            ["root", "upper", "work"].map(|name| folder.join(&host.name).join(name));
        for path in [&root, &upper, &work] {
            fs::create_dir_all(path).with_context(|| format!("create {}", path.display()))?;
        }
        // Without `redirect_dir`, a directory of a lower layer cannot be renamed.
        let mut mount = Command::new("mount");
        mount.args(["-t", "overlay", "overlay", "-o"]).arg(format!(
            "redirect_dir=on,lowerdir={},upperdir={},workdir={}",
            std::env::join_paths(layers)?.display(),
            upper.display(),
            work.display()
        ));
        mount.arg(&root);
        Host::run(mount)?;
        let id = fs::read_to_string("/proc/sys/kernel/random/uuid")?.replace('-', "");
        let name = &host.name;
        for (file, text) in [
            ("etc/machine-id", id),
            ("etc/hostname", format!("{name}\n")),
            // As Debian's installer writes it.
            (
                "etc/hosts",
                format!("127.0.0.1 localhost\n127.0.1.1 {name}\n::1 localhost\n"),
            ),
            ("etc/resolv.conf", String::new()),
            ("etc/nsswitch.conf", "hosts: files\n".to_owned()),
        ] {
            fs::write(root.join(file), text).with_context(|| format!("write {file}"))?;
        }
        for unit in MASKED {
            let link = root.join("etc/systemd/system").join(unit);
            if !link.is_symlink() {
                symlink("/dev/null", link).with_context(|| format!("mask {unit}"))?;
            }
        }
        Ok(Self {
            container: format!("{prefix}-{name}"),
            host,
            root,
            shared: folder.join("shared"),
        })
    }

    /// The host name.
    pub fn name(&self) -> &str {
        &self.host.name
    }

    /// The IP address.
    pub fn address(&self) -> &str {
        &self.host.address
    }

    /// The host's cgroup and network namespace.
    pub fn host(&self) -> &Host {
        &self.host
    }

    /// The host's root directory, as seen from outside.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Boots the host and waits until systemd has started its units.
    pub fn power_on(&self) -> Result<()> {
        fs::create_dir_all(&self.host.cgroup).context("create the host's cgroup")?;
        let console = self.root.with_file_name("console.log");
        let output = log_file(&console)?;
        let mut command = systemd::boot_command(&self.host, &self.root, &self.container);
        // Only tests with applications install it.
        let node = cache().join("node");
        if node.exists() {
            command.arg(format!("--bind-ro={}:/opt/node", node.display()));
        }
        command
            .arg(format!("--hostname={}", self.name()))
            .arg(format!("--bind-ro={}:{PACKAGE}", package()?.display()))
            .arg(format!("--bind={}:/srv/shared", self.shared.display()))
            .process_group(0)
            .stdin(std::process::Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output);
        let mut child = command.spawn().context("start systemd-nspawn")?;
        std::thread::spawn(move || child.wait());
        wait_until(&format!("{} boots", self.name()), WAIT_TIMEOUT, || {
            systemd::has_booted(self.sh("systemctl is-system-running"))
        })
        .with_context(|| fs::read_to_string(&console).unwrap_or_default())
    }

    /// Cuts the power: every process is killed at once, and the files stay.
    pub fn power_off(&self) -> Result<()> {
        self.host.kill_all()?;
        // A cgroup that has delegated its controllers cannot hold the next systemd-nspawn.
        let mut remove = Command::new("find");
        remove.arg(&self.host.cgroup);
        remove.args(["-depth", "-type", "d", "-delete"]);
        Host::run(remove).map(drop)
    }

    /// Drops the host's packets and cuts the power, so that no peer sees a connection close.
    pub fn power_off_silently(&self) -> Result<()> {
        self.cut(&Cut::All)?;
        self.power_off()?;
        // The namespace outlives the host, and would still answer ARP requests, also for a VIP.
        self.change_addresses(&["flush"])
    }

    /// Undoes [`Self::power_off_silently`].
    pub fn reconnect_and_power_on(&self) -> Result<()> {
        self.change_addresses(&["add", &format!("{}/24", self.address())])?;
        self.heal()?;
        self.power_on()
    }

    /// Replaces the host's addresses, as DHCP or a new network would. Running programs stay.
    pub fn set_address(&mut self, address: &str) -> Result<()> {
        self.change_addresses(&["flush"])?;
        address.clone_into(&mut self.host.address);
        self.change_addresses(&["add", &format!("{address}/24")])
    }

    fn change_addresses(&self, arguments: &[&str]) -> Result<()> {
        let mut ip = Command::new("ip");
        ip.args(["-4", "-n", self.namespace()?, "address"]);
        ip.args(arguments).args(["dev", "eth0"]);
        Host::run(ip).map(drop)
    }

    /// Cuts the power and removes the host's data, which frees its memory.
    pub fn destroy(&self) -> Result<()> {
        self.power_off()?;
        let data = self.root.join("var/lib/postgresql");
        fs::remove_dir_all(&data).with_context(|| format!("remove {}", data.display()))
    }

    /// Stops the units in order, and then the host.
    pub fn shut_down(&self) -> Result<()> {
        // The shutdown may kill the command that requested it.
        let requested = self.sh("systemctl --no-block start poweroff.target");
        wait_until(
            &format!("{} shuts down", self.name()),
            WAIT_TIMEOUT,
            || match self.host.processes().as_slice() {
                [] => Ok(()),
                left => Err(format!("{left:?} after {requested:?}")),
            },
        )?;
        self.power_off()
    }

    /// Shuts the host down for good, and returns the directory with its changes to the image.
    pub(super) fn into_layer(self) -> Result<PathBuf> {
        self.shut_down()?;
        let mut unmount = Command::new("umount");
        unmount.arg(&self.root);
        Host::run(unmount)?;
        Ok(self.root.with_file_name("upper"))
    }

    /// Drops some of the host's traffic.
    pub fn cut(&self, what: &Cut) -> Result<()> {
        network::cut(self.namespace()?, what)
    }

    /// Removes the host's cuts.
    pub fn heal(&self) -> Result<()> {
        network::heal(self.namespace()?)
    }

    fn namespace(&self) -> Result<&str> {
        self.host
            .namespace
            .as_deref()
            .context("the host has no network namespace")
    }

    /// The arguments that run the command after them on this host, as root.
    pub fn enter(&self) -> Result<Vec<String>> {
        let init = systemd::init_pid(&self.host)?.to_string();
        // Joining init's cgroup makes the command die with the host.
        let cgroup = self.host.cgroup.join("payload/init.scope/cgroup.procs");
        let cgroup = cgroup.display().to_string();
        let join = ["sh", "-c", "echo 0 >\"$0\" && exec \"$@\"", &cgroup];
        let enter = ["nsenter", "--target", &init];
        let environment = ["env", "-i", PATH, "HOME=/root", "USER=root", "LANG=C.UTF-8"];
        let words = [&join[..], &enter, &systemd::NSENTER, &environment].concat();
        Ok(words.into_iter().map(str::to_owned).collect())
    }

    /// Runs a shell script as root, without a terminal, and returns its stdout.
    pub fn sh(&self, script: &str) -> Result<String> {
        let enter = self.enter()?;
        let mut command = Command::new(&enter[0]);
        command.args(&enter[1..]).args(["sh", "-e", "-c", script]);
        Host::run(command).with_context(|| format!("on {}", self.name()))
    }

    /// The last lines that the daemon and the guard logged, or the reason why they are unavailable.
    pub(crate) fn journal(&self, lines: usize) -> String {
        let journal = self.read_journal(&lines.to_string());
        journal.unwrap_or_else(|error| format!("{error:#}"))
    }

    /// The panics and ERROR lines of every boot that contain none of the `expected` texts.
    pub(super) fn unexpected_errors(&self, expected: &[String]) -> Result<Vec<String>> {
        Ok(logs::unexpected_errors(
            &self.read_journal("all")?,
            expected,
        ))
    }

    fn read_journal(&self, lines: &str) -> Result<String> {
        let journal = self.root.join("var/log/journal");
        let read = |selection: &str| {
            let mut read = Command::new("journalctl");
            read.arg("--directory").arg(&journal);
            read.args(["--no-pager", "--quiet", "--output=cat"]);
            read.args(selection.split(' '));
            Host::run(read).with_context(|| format!("read the journal of {}", self.name()))
        };
        // A pattern that matches no unit is an error.
        let units = read("--field=_SYSTEMD_UNIT")?;
        ensure!(!units.is_empty(), "{} has no journal", self.name());
        if !units.lines().any(|unit| unit.starts_with("clusterd")) {
            return Ok(String::new());
        }
        read(&format!("--lines={lines} --unit=clusterd*"))
    }
}
