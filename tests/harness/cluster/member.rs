//! A cluster member: its host, directories and daemon, and the process faults that tests inject.
//!
//! A fault that cannot be injected is an error, so that a test cannot pass without its fault.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::cluster::baseline::Baseline;
use crate::cluster::host::{Host, log_file};
use crate::cluster::systemd::SystemdContainer;
use crate::faults::network;
use crate::faults::network::Cut;
use crate::programs;
use crate::wait::wait_until;

/// HTTP port, the same on every member.
pub const HTTP_PORT: u16 = 8008;
/// gRPC port.
pub const GRPC_PORT: u16 = 8009;
/// How long a container may take to boot.
const BOOT_TIMEOUT: Duration = Duration::from_secs(60);
/// PostgreSQL's port.
pub const POSTGRES_PORT: u16 = 5432;

/// A member of a test cluster.
#[derive(Debug)]
pub struct Member {
    /// The member name.
    pub name: String,
    /// The host that it runs on.
    pub host: Host,
    /// The directory with its configuration, logs, state and volume.
    pub folder: PathBuf,
    /// The directory of the PostgreSQL binaries.
    pub bin: PathBuf,
    /// Whether it is a witness, which votes but runs no PostgreSQL.
    pub is_witness: bool,
    /// Its systemd container; without one, the test starts the daemon directly.
    pub container: Option<SystemdContainer>,
    /// The baseline that runs instead of the daemon.
    pub baseline: Option<Baseline>,
    /// A command prefix for starting the daemon, such as `env`.
    pub wrapper: Vec<String>,
    pub(crate) program: PathBuf,
    /// The process of the daemon or the container.
    pub(crate) daemon: Option<Child>,
}

impl Member {
    /// The configuration file.
    pub fn config_file(&self) -> PathBuf {
        self.folder.join("clusterd.toml")
    }

    /// The volume that holds the data directory and, next to it, any clone in progress.
    pub fn volume(&self) -> PathBuf {
        self.folder.join("volume")
    }

    /// The data directory.
    pub fn data_dir(&self) -> PathBuf {
        self.volume().join("data")
    }

    /// The daemon's state directory.
    pub fn state_dir(&self) -> PathBuf {
        self.folder.join("state")
    }

    /// The file with the daemon's stdout and stderr.
    pub fn log(&self) -> PathBuf {
        self.folder.join("clusterd.log")
    }

    /// The `address:port` of the HTTP API.
    pub fn http(&self) -> String {
        format!("{}:{HTTP_PORT}", self.host.address)
    }

    /// The `address:port` of the gRPC API.
    pub fn grpc(&self) -> String {
        format!("{}:{GRPC_PORT}", self.host.address)
    }

    /// Starts the daemon, or boots the member's container. Fails if it is already running.
    pub fn start(&mut self) -> Result<()> {
        self.start_with(&[])
    }

    /// Like [`Self::start`], with additional arguments.
    pub fn start_with(&mut self, arguments: &[&str]) -> Result<()> {
        if self.is_running() {
            bail!("{} is already running", self.name);
        }
        if let Some(booted) = self.container.clone() {
            return self.boot(&booted);
        }
        if let Some(baseline) = self.baseline {
            self.daemon = Some(baseline.start_on(self)?);
            return Ok(());
        }
        let output = log_file(&self.log())?;
        // Linux shares CPU time between sessions, and each PostgreSQL process has its own. In the test's
        // session, all daemons together would get the share of one backend.
        let mut command = self.host.command(Path::new("setsid"));
        command.args(&self.wrapper).arg(&self.program);
        command.arg("--config").arg(self.config_file());
        command.args(arguments);
        command
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output);
        self.daemon = Some(
            command
                .spawn()
                .with_context(|| format!("start {}", self.name))?,
        );
        Ok(())
    }

    /// Runs `clusterd` to completion. Returns whether it succeeded, and its output.
    pub fn run_daemon(&self, arguments: &[&str]) -> Result<(bool, String)> {
        let mut command = self.host.command(&self.program);
        command
            .arg("--config")
            .arg(self.config_file())
            .args(arguments);
        let output = command
            .stdin(Stdio::null())
            .output()
            .context("start clusterd")?;
        let text = [output.stdout, output.stderr].concat();
        let text = String::from_utf8_lossy(&text).into_owned();
        Ok((output.status.success(), text))
    }

    fn boot(&mut self, booted: &SystemdContainer) -> Result<()> {
        let console = self.folder.join("console.log");
        let output = log_file(&console)?;
        let mut command = booted.command()?;
        std::os::unix::process::CommandExt::process_group(&mut command, 0);
        command
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output);
        let child = command.spawn().context("start systemd-nspawn")?;
        self.daemon = Some(child);
        let booted = wait_until("systemd to boot", BOOT_TIMEOUT, || match booted.is_up() {
            Ok(()) => Ok(Ok(())),
            Err(_) if !self.is_running() => Ok(Err(anyhow::anyhow!("systemd-nspawn exited"))),
            Err(state) => Err(state),
        });
        booted.and_then(|booted| booted).with_context(|| {
            format!(
                "could not boot systemd in a container (requires root, permission to mount, \
                 and cgroup v2); console output: {}",
                fs::read_to_string(&console).unwrap_or_default().trim()
            )
        })
    }

    /// Shuts the container down with `systemctl poweroff` and waits for it to exit.
    pub fn power_off(&mut self, limit: Duration) -> Result<()> {
        let booted = self
            .container
            .as_ref()
            .context("the member does not run under systemd")?;
        booted.run(&["systemctl", "--no-block", "poweroff"])?;
        self.wait_for_exit(limit).map(drop)
    }

    /// Copies the container's journal, if any, to [`Self::log`].
    pub(crate) fn collect_log(&self) {
        if let Some(booted) = &self.container {
            // If the journal cannot be read, write the error instead.
            let text = booted
                .journal()
                .unwrap_or_else(|error| format!("{error:#}"));
            let _ = fs::write(self.log(), text);
        }
    }

    /// Whether the daemon or the container is running.
    pub fn is_running(&mut self) -> bool {
        match &mut self.daemon {
            Some(child) => child.try_wait().is_ok_and(|ended| ended.is_none()),
            None => false,
        }
    }

    /// The PID of the daemon.
    pub fn daemon_pid(&self) -> Result<i32> {
        if self.container.is_some() {
            return self.pid_of("clusterd");
        }
        let child = self
            .daemon
            .as_ref()
            .with_context(|| format!("{} has no daemon", self.name))?;
        i32::try_from(child.id()).context("pid")
    }

    /// The PID of the guard.
    pub fn guard_pid(&self) -> Result<i32> {
        self.pid_of("clusterd-guard")
    }

    fn pid_of(&self, process_name: &str) -> Result<i32> {
        let all = self.host.processes();
        let found = all.iter().find(|(_, name)| name == process_name);
        found
            .map(|(pid, _)| *pid)
            .with_context(|| format!("{} has no {process_name}: {all:?}", self.name))
    }

    /// The PID of the postmaster. Fails if it is not running.
    pub fn postmaster_pid(&self) -> Result<i32> {
        let file = self.data_dir().join("postmaster.pid");
        let text = fs::read_to_string(&file).context("read postmaster.pid")?;
        let pid: i32 = text
            .lines()
            .next()
            .unwrap_or_default()
            .trim()
            .parse()
            .context("invalid PID in postmaster.pid")?;
        if !self.host.processes().iter().any(|(other, _)| *other == pid) {
            bail!("postmaster {pid} of {} is not running", self.name);
        }
        Ok(pid)
    }

    /// The PID and title of every PostgreSQL process.
    pub fn postgres_processes(&self) -> Vec<(i32, String)> {
        let all = self.host.processes().into_iter();
        let servers = all.filter(|(_, name)| name == "postgres");
        let titled = servers.map(|(pid, _)| {
            let title = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            let title = String::from_utf8_lossy(&title).replace('\0', " ");
            (pid, title.trim().to_owned())
        });
        titled.collect()
    }

    /// The PID of the PostgreSQL process of a type such as `walreceiver`, `startup` or
    /// `checkpointer`. Fails unless there is exactly one.
    pub fn postgres_process(&self, process_type: &str) -> Result<i32> {
        let all = self.postgres_processes();
        // Match by position (`postgres: m2: startup recovering …`), because the title of a
        // connecting backend also ends in "startup".
        let has_type = |title: &str| title.split_whitespace().nth(2) == Some(process_type);
        let found: Vec<i32> = all
            .iter()
            .filter(|(_, title)| has_type(title))
            .map(|(pid, _)| *pid)
            .collect();
        match found[..] {
            [pid] => Ok(pid),
            _ => bail!(
                "expected exactly one {process_type} process on {}: {all:?}",
                self.name
            ),
        }
    }

    /// Sends SIGSTOP to every PostgreSQL process, but not to the daemon or the guard.
    pub fn stop_postgres(&self) -> Result<()> {
        let what = format!("{}: all PostgreSQL processes stopped", self.name);
        wait_until(&what, Duration::from_secs(5), || {
            let all = self.postgres_processes();
            let running: Vec<_> = all.iter().filter(|(pid, _)| !is_stopped(*pid)).collect();
            if running.is_empty() && !all.is_empty() {
                return Ok(());
            }
            for (pid, _) in &running {
                // The process may have exited meanwhile.
                let _ = signal(*pid, Signal::SIGSTOP);
            }
            Err(format!("{running:?} of {all:?}"))
        })
    }

    /// Sends SIGCONT to every PostgreSQL process.
    pub fn continue_postgres(&self) {
        for (pid, _) in self.postgres_processes() {
            // The process may have been killed meanwhile.
            let _ = signal(pid, Signal::SIGCONT);
        }
    }

    /// Sends SIGKILL to the daemon only. PostgreSQL and the guard keep running.
    pub fn kill_daemon(&mut self) -> Result<()> {
        signal(self.daemon_pid()?, Signal::SIGKILL)?;
        self.reap_daemon()
    }

    /// Sends SIGTERM to the daemon, as a package upgrade does, and waits up to ten seconds for it
    /// to exit.
    pub fn terminate_daemon(&mut self) -> Result<()> {
        signal(self.daemon_pid()?, Signal::SIGTERM)?;
        let name = self.name.clone();
        wait_until(
            &format!("{name}: daemon exited"),
            Duration::from_secs(10),
            || {
                if self.is_running() {
                    Err("still running".to_owned())
                } else {
                    Ok(())
                }
            },
        )?;
        self.reap_daemon()
    }

    /// Starts a stopped daemon with the binary built with this test.
    pub fn start_upgraded(&mut self) -> Result<()> {
        self.program = programs::binary_path("clusterd")?;
        self.start()
    }

    /// Restarts the daemon with the binary built with this test. The guard keeps running.
    pub fn upgrade(&mut self) -> Result<()> {
        self.terminate_daemon()?;
        self.start_upgraded()
    }

    /// Waits for the daemon to exit by itself, and returns its exit code.
    pub fn wait_for_exit(&mut self, limit: Duration) -> Result<i32> {
        let name = self.name.clone();
        let child = self.daemon.as_mut().context("no daemon")?;
        let status = wait_until(&format!("{name}: daemon exited"), limit, || {
            match child.try_wait() {
                Ok(Some(status)) => Ok(status),
                Ok(None) => Err("still running".to_owned()),
                Err(error) => Err(error.to_string()),
            }
        })?;
        self.daemon = None;
        Ok(status.code().unwrap_or(-1))
    }

    /// Sends SIGKILL to the guard.
    pub fn kill_guard(&self) -> Result<()> {
        signal(self.guard_pid()?, Signal::SIGKILL)
    }

    /// Waits for the daemon to exit and restarts it, as a service manager would. A daemon that
    /// loses its guard kills PostgreSQL and exits, because a new guard is created only at startup.
    pub fn restart_after_exit(&mut self, limit: Duration) -> Result<()> {
        self.wait_for_exit(limit)?;
        self.start()
    }

    /// Sends SIGKILL to the postmaster.
    pub fn kill_postmaster(&self) -> Result<()> {
        signal(self.postmaster_pid()?, Signal::SIGKILL)
    }

    /// Sends SIGSTOP to the daemon.
    pub fn stop_daemon(&self) -> Result<()> {
        signal(self.daemon_pid()?, Signal::SIGSTOP)
    }

    /// Sends SIGCONT to the daemon.
    pub fn continue_daemon(&self) -> Result<()> {
        signal(self.daemon_pid()?, Signal::SIGCONT)
    }

    /// Kills all processes of the host at once.
    pub fn kill_host(&mut self) -> Result<()> {
        self.host.kill_all()?;
        self.reap_daemon()
    }

    fn reap_daemon(&mut self) -> Result<()> {
        if let Some(mut child) = self.daemon.take() {
            // A daemon that was just started may not have joined the cgroup before that was killed.
            let _ = child.kill();
            child.wait().context("wait for the daemon")?;
        }
        Ok(())
    }

    /// Drops part of the member's network traffic. Not available with loopback addresses.
    pub fn cut(&self, cut: &Cut) -> Result<()> {
        network::cut(self.namespace()?, cut)
    }

    /// The number of packets that the member's cuts have dropped.
    pub fn dropped(&self) -> Result<u64> {
        network::dropped(self.namespace()?)
    }

    /// Removes all the member's network cuts.
    pub fn heal(&self) -> Result<()> {
        network::heal(self.namespace()?)
    }

    fn namespace(&self) -> Result<&str> {
        self.host
            .namespace
            .as_deref()
            .context("a cluster on loopback addresses cannot be partitioned")
    }

    /// Kills the host and empties its state directory and volume, as if it had been replaced.
    pub fn wipe_disk(&mut self) -> Result<()> {
        self.host.kill_all()?;
        self.reap_daemon()?;
        let volumes = self
            .mounted_volumes()
            .into_iter()
            .map(|volume| self.mount_point(volume));
        for folder in volumes.chain([self.state_dir(), self.volume()]) {
            let mut empty = std::process::Command::new("find");
            empty.arg(folder).args(["-mindepth", "1", "-delete"]);
            Host::run(empty)?;
        }
        Ok(())
    }

    /// Creates the state directory and the volume, owned by `postgres`.
    pub(crate) fn make_folders(&self) -> Result<()> {
        let mut install = std::process::Command::new("install");
        install.args(["-d", "-o", "postgres", "-g", "postgres", "-m", "0700"]);
        install.arg(self.state_dir()).arg(self.volume());
        Host::run(install).map(drop)
    }
}

/// Changes the owner of a path to `postgres`.
pub fn chown_to_postgres(path: &Path) -> Result<()> {
    let mut chown = std::process::Command::new("chown");
    chown.arg("postgres:postgres").arg(path);
    Host::run(chown).map(drop)
}

/// Whether a process is stopped or has exited.
pub fn is_stopped(pid: i32) -> bool {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let state = stat.rsplit_once(')').map(|(_, rest)| rest.trim_start());
    state.is_none_or(|state| state.starts_with(['T', 'Z', 'X']))
}

/// Sends a signal to a process.
pub fn signal(pid: i32, kind: Signal) -> Result<()> {
    kill(Pid::from_raw(pid), kind).with_context(|| format!("send {kind} to {pid}"))
}

/// A fingerprint of the names and contents of all files in a directory tree. A missing directory
/// has a distinct fingerprint.
pub fn fingerprint(folder: &Path) -> Result<String> {
    let mut find = std::process::Command::new("sh");
    find.args([
        "-c",
        "[ -e \"$0\" ] || { echo not there; exit; }; cd \"$0\" || exit 1; \
         find . -type f -print0 | sort -z | xargs -0r sha256sum; find . | sort",
    ]);
    find.arg(folder);
    Host::run(find)
}
