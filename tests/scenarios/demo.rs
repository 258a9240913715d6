//! `clusterctl demo`, run from installed binaries outside the checkout.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster_tests::cluster::host::Host;
use cluster_tests::faults::network::Network;
use cluster_tests::reaper::{self, Reaper};
use cluster_tests::{WAIT_TIMEOUT, programs, wait_until};
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, User};
use serde_json::Value;

const BINARIES: [&str; 4] = [
    "clusterctl",
    "clusterd",
    "clusterd-guard",
    "clusterd-backup",
];

/// Variables meant for another cluster. Each one breaks a program that reads it.
const FOREIGN_VARIABLES: [(&str, &str); 4] = [
    ("CLUSTERD_CLUSTER_SECRET", "short"),
    ("CLUSTERCTL_TOKEN", "the-token-of-another-cluster"),
    ("PGPASSWORD", "wrong"),
    ("PGSSLMODE", "require"),
];

/// A user's machine: a private network with the binaries in `bin`.
struct Machine {
    host: Host,
    folder: PathBuf,
    user: User,
    _reaper: Reaper,
}

impl Machine {
    fn new(user: &str, bin_mode: u32) -> Result<Self> {
        let prefix = format!("mt{}-{user}", std::process::id());
        let cgroup = reaper::cgroup_root()?.join(&prefix);
        let folder = reaper::scratch().join(&prefix);
        let reaper = Reaper::start(&cgroup, &prefix, &folder)?;
        fs::create_dir(&cgroup)?;
        for (name, mode) in [("", 0o755), ("bin", bin_mode), ("tmp", 0o1777)] {
            fs::create_dir_all(folder.join(name))?;
            fs::set_permissions(folder.join(name), Permissions::from_mode(mode))?;
        }
        for name in BINARIES {
            let copy = folder.join("bin").join(name);
            fs::copy(programs::binary_path(name)?, &copy)?;
            fs::set_permissions(&copy, Permissions::from_mode(0o755))?;
        }
        let host = Host {
            name: "demo".to_owned(),
            address: "127.0.0.1".to_owned(),
            namespace: Some(Network::new(&prefix, None)?.hub()),
            mounts: None,
            cgroup,
        };
        Ok(Self {
            host,
            folder,
            user: User::from_name(user)?.context("no such user")?,
            _reaper: reaper,
        })
    }

    /// A command line in the user's shell.
    fn shell(&self, line: &str) -> Command {
        let mut command = self.host.command(Path::new("setpriv"));
        command
            .arg(format!("--reuid={}", self.user.uid))
            .arg(format!("--regid={}", self.user.gid))
            .args(["--clear-groups", "sh", "-c", &format!("exec {line}")])
            .env_clear()
            .env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin")
            .env("HOME", &self.folder)
            .env("TMPDIR", self.folder.join("tmp"))
            .envs(FOREIGN_VARIABLES)
            .current_dir(self.folder.join("tmp"));
        command
    }

    fn ensure_clean(&self) -> Result<()> {
        let processes = self.host.processes();
        ensure!(processes.is_empty(), "left running: {processes:?}");
        let files: Vec<_> = fs::read_dir(self.folder.join("tmp"))?.collect();
        ensure!(files.is_empty(), "left behind: {files:?}");
        Ok(())
    }

    /// Pastes the commands that `demo --backup` prints, and ends it with `signal`.
    fn try_printed_commands(&self, signal: Signal) -> Result<()> {
        let printed = self.folder.join("printed.json");
        let mut demo = self.shell("../bin/clusterctl demo --backup -o json");
        demo.stdin(Stdio::null()).stdout(File::create(&printed)?);
        let mut demo = demo.spawn()?;
        let output = wait_until("the commands", Duration::from_secs(200), || {
            let text = fs::read_to_string(&printed).map_err(|error| error.to_string())?;
            match (serde_json::from_str::<Value>(&text), demo.try_wait()) {
                (_, Ok(Some(status))) => Ok(Err(status)),
                (Ok(output), _) => Ok(Ok(output)),
                (Err(_), _) => Err(text),
            }
        })?;
        let output = output.map_err(|status| anyhow::anyhow!("the demo ended with {status}"))?;
        let field = |key: &str| output[key].as_str().with_context(|| format!("no {key}"));
        let paste = |key: &str, rest: &str| -> Result<String> {
            Host::run(self.shell(&format!("{} {rest}", field(key)?)))
        };

        paste("psql", "-c 'CREATE TABLE tried (id int)'")?;
        let is_superuser = paste("psql", "-Atc 'SHOW is_superuser'")?;
        ensure!(is_superuser.trim() == "off", "{is_superuser}");
        ensure!(paste("status", "")?.contains("db3"));
        paste("backup", "")?;

        let directory = Path::new(field("directory")?);
        ensure!(fs::metadata(directory)?.permissions().mode() & 0o007 == 0);
        let listeners = Host::run(self.shell("ss -Hltn"))?;
        let is_loopback = |line: &str| line.contains(" 127.0.");
        ensure!(listeners.lines().count() == 9, "{listeners}");
        ensure!(listeners.lines().all(is_loopback), "{listeners}");

        kill(Pid::from_raw(i32::try_from(demo.id())?), signal)?;
        let status = wait_until("the demo to exit", WAIT_TIMEOUT, || {
            let status = demo.try_wait().map_err(|error| error.to_string())?;
            status.ok_or_else(|| "running".to_owned())
        })?;
        ensure!(status.success(), "{status}");
        ensure!(!directory.exists());
        self.ensure_clean()
    }
}

#[test]
fn an_ordinary_user_sees_a_failover_and_can_connect() -> Result<()> {
    let machine = Machine::new("nobody", 0o755)?;
    let output = Host::run(machine.shell("../bin/clusterctl demo -o json"))?;
    let result: Value = serde_json::from_str(&output)?;
    ensure!(result["text"].is_string(), "{result}");
    ensure!(result["old_primary"] != result["new_primary"], "{result}");
    ensure!(
        result["acknowledged_rows"].as_u64() >= Some(200),
        "{result}"
    );
    ensure!(result["missing_rows"] == 0, "{result}");
    ensure!(result["two_primaries_ms"] == 0, "{result}");
    machine.ensure_clean()?;
    machine.try_printed_commands(Signal::SIGHUP)
}

#[test]
fn root_can_use_binaries_that_postgres_cannot_reach() -> Result<()> {
    Machine::new("root", 0o700)?.try_printed_commands(Signal::SIGINT)
}
