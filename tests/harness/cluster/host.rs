//! A simulated host: a network namespace and a cgroup. All its processes can be killed at once, or
//! frozen as by a hypervisor.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail};

use crate::orphans;
use crate::wait::wait_until;

/// A simulated host.
#[derive(Clone, Debug)]
pub struct Host {
    /// The name used in messages.
    pub name: String,
    /// The IP address.
    pub address: String,
    /// The network namespace; `None` with loopback addresses.
    pub namespace: Option<String>,
    /// The path of the mount namespace, if the host has its own.
    pub mounts: Option<String>,
    /// The path of the cgroup.
    pub cgroup: PathBuf,
}

impl Host {
    /// A command that runs on this host as root.
    pub fn command(&self, program: &Path) -> Command {
        let mut command = Command::new("sh");
        command
            .args(["-c", "echo 0 >\"$0/cgroup.procs\" && exec \"$@\""])
            .arg(&self.cgroup);
        if let Some(namespace) = &self.namespace {
            command
                .arg("nsenter")
                .arg(format!("--net=/run/netns/{namespace}"))
                .args(self.mounts.iter().map(|path| format!("--mount={path}")))
                .arg("--");
        }
        command.arg(program);
        command
    }

    /// A command that runs on this host as `postgres`.
    pub fn command_as_postgres(&self, program: &Path) -> Command {
        let mut command = self.command(Path::new("setpriv"));
        command
            .args([
                "--reuid",
                "postgres",
                "--regid",
                "postgres",
                "--init-groups",
            ])
            .arg(program);
        command
    }

    /// Runs a command and returns its stdout. On failure, the error contains stdout and stderr.
    pub fn run(mut command: Command) -> Result<String> {
        let output = orphans::output(command.stdin(Stdio::null())).context("start a command")?;
        let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
        if !output.status.success() {
            let stderr = String::from_utf8_lossy(&output.stderr);
            // Omit the environment, which may contain a token, and the wrapper that enters the
            // host.
            let arguments: Vec<_> = command
                .get_args()
                .map(|argument| argument.to_string_lossy())
                .collect();
            let from = arguments
                .iter()
                .position(|argument| argument == "--")
                .map_or(0, |index| index + 1);
            bail!(
                "`{}` ended with {}: {stdout}{stderr}",
                arguments[from..].join(" "),
                output.status
            );
        }
        Ok(stdout)
    }

    /// Kills all processes of the host atomically, without waiting for them to exit.
    pub fn begin_kill(&self) -> Result<()> {
        self.write("cgroup.kill", "1")
    }

    /// Kills all processes of the host atomically, and waits up to ten seconds for them to exit.
    pub fn kill_all(&self) -> Result<()> {
        self.begin_kill()?;
        wait_until(
            &format!("{}: no process left", self.name),
            Duration::from_secs(10),
            || {
                if self.has_processes() {
                    Err(format!("{:?}", self.processes()))
                } else {
                    Ok(())
                }
            },
        )
    }

    /// Freezes all processes of the host, and waits up to ten seconds for that to complete.
    pub fn freeze(&self) -> Result<()> {
        self.write("cgroup.freeze", "1")?;
        wait_until(
            &format!("{}: frozen", self.name),
            Duration::from_secs(10),
            || {
                let frozen = self.is_frozen().then_some(());
                frozen.ok_or_else(|| "a process still runs".to_owned())
            },
        )
    }

    /// Whether every process is frozen.
    pub fn is_frozen(&self) -> bool {
        fs::read_to_string(self.cgroup.join("cgroup.events"))
            .is_ok_and(|events| events.contains("frozen 1"))
    }

    /// Resumes the frozen processes.
    pub fn thaw(&self) -> Result<()> {
        self.write("cgroup.freeze", "0")
    }

    /// The PID and name of every process on this host.
    pub fn processes(&self) -> Vec<(i32, String)> {
        let mut found = Vec::new();
        collect(&self.cgroup, &mut found);
        found
    }

    fn has_processes(&self) -> bool {
        fs::read_to_string(self.cgroup.join("cgroup.events"))
            .is_ok_and(|events| events.contains("populated 1"))
    }

    fn write(&self, file: &str, text: &str) -> Result<()> {
        let path = self.cgroup.join(file);
        fs::write(&path, text).with_context(|| format!("write {}", path.display()))
    }
}

fn collect(group: &Path, found: &mut Vec<(i32, String)>) {
    let pids = fs::read_to_string(group.join("cgroup.procs")).unwrap_or_default();
    for pid in pids.lines().filter_map(|line| line.parse::<i32>().ok()) {
        let name = fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
        found.push((pid, name.trim().to_owned()));
    }
    for entry in fs::read_dir(group).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            collect(&entry.path(), found);
        }
    }
}

/// Opens a log file for appending.
pub fn log_file(path: &Path) -> Result<File> {
    File::options()
        .create(true)
        .append(true)
        .open(path)
        .with_context(|| format!("open {}", path.display()))
}
