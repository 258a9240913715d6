//! Starts, kills and observes the demo's members, and removes them at the end.

use std::fs::{self, File};
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use cluster_host::pid_file::PidFile;
use cluster_proto::v1;
use clusterd_guard::processes::{DirectoryId, has_ended};

use super::args::Demo;
use super::layout::{Layout, MEMBERS};
use super::processes;
use super::programs::Programs;
use crate::client::Client;
use crate::client::config::ClientConfig;
use crate::client::follow::{Deadline, Progress, follow};
use crate::client::quorum::best_member;
use crate::exit::CliError;
use crate::features::status::args::Wait;
use crate::features::status::wait::unmet;

/// The limit of each wait. It allows for the `wan` preset on a busy machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(180);

/// The number of lines of each log in an error, because the logs are removed with the cluster.
const LOG_LINES: usize = 8;

/// The demo's cluster. Dropping it kills its processes and removes its files.
pub struct Cluster {
    pub layout: Layout,
    pub programs: Programs,
    client: Client,
    /// The process ID of each member's daemon, while it should be running.
    daemons: [Option<i32>; 3],
    inherited_children: Vec<i32>,
    is_removed: bool,
}

impl Cluster {
    /// Writes the members' files, and starts nothing.
    pub fn create(mut programs: Programs, args: &Demo) -> Result<Self> {
        let layout = Layout::create(&programs.account)?;
        if let Some(copy) = programs.copy_unreachable_backup(layout.root())? {
            super::layout::share(&copy, &programs.account, 0o750)?;
        }
        layout.write(&programs, &args.preset)?;
        let client = Client::new(ClientConfig {
            state_dir: None,
            endpoints: layout.addresses.endpoints(),
            token: Some(layout.admin_token.clone()),
            tls: None,
        });
        Ok(Self {
            layout,
            programs,
            client,
            daemons: [None; 3],
            inherited_children: processes::adopt_orphans()?,
            is_removed: false,
        })
    }

    /// Starts the members that are not running, and waits until the cluster is ready.
    pub async fn start(&mut self) -> Result<()> {
        for member in 0..MEMBERS.len() {
            if self.daemons[member].is_none() {
                self.daemons[member] = Some(self.spawn(member)?);
            }
        }
        self.wait_ready().await.map(drop)
    }

    fn spawn(&self, member: usize) -> Result<i32> {
        let path = self.layout.log(member);
        let log = File::options().create(true).append(true).open(&path);
        let log = log.with_context(|| format!("could not open {}", path.display()))?;
        let kept = |name: &'static str| Some((name, std::env::var_os(name)?));
        let child = Command::new(&self.programs.daemon)
            .arg("--config")
            .arg(self.layout.config(member))
            .env_clear()
            .envs(["PATH", "LD_LIBRARY_PATH"].into_iter().filter_map(kept))
            .current_dir("/")
            // The terminal's signals are for the demo alone.
            .process_group(0)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()
            .with_context(|| format!("could not start {}", self.programs.daemon.display()))?;
        Ok(i32::try_from(child.id())?)
    }

    /// Kills a member's daemon, guard and PostgreSQL at once, as the loss of its host would.
    pub fn kill(&mut self, member: usize) -> Result<()> {
        let daemon = self.daemons[member].take();
        processes::kill_trees(&[], |process| Some(process.pid) == daemon)
    }

    /// The process ID of a member's postmaster, if it has one.
    pub fn postmaster(&self, member: usize) -> Option<i32> {
        let file = PidFile::read(&self.layout.data_dir(member)).ok()??;
        (!file.is_single_user && !has_ended(file.pid)).then_some(file.pid)
    }

    pub async fn status(&self) -> Result<v1::Status> {
        let (_, status) = Box::pin(best_member(&self.client)).await?;
        Ok(status)
    }

    /// The primary, provided that both standbys stream and commits are synchronous.
    pub async fn primary(&self) -> Result<usize> {
        ready_primary(&self.status().await?)
    }

    /// Waits until [`Self::primary`] succeeds.
    pub async fn wait_ready(&self) -> Result<usize> {
        let what = "a primary and two streaming standbys";
        self.wait(what, async || self.primary().await).await
    }

    /// Repeats `check` until it succeeds. Fails early if a daemon has exited.
    pub async fn wait<T>(&self, what: &str, check: impl AsyncFn() -> Result<T>) -> Result<T> {
        let poll = async || {
            processes::reap();
            for (member, daemon) in self.daemons.iter().enumerate() {
                if daemon.is_some_and(has_ended) {
                    let name = MEMBERS[member];
                    let text = format!("clusterd of {name} has exited{}", self.log_tail(member));
                    return Err(CliError::unexpected(text));
                }
            }
            let waiting = |error| Progress::Waiting(format!("{error:#}"));
            Ok(check().await.map_or_else(waiting, Progress::Done))
        };
        let unfinished = |last: &str| {
            let logs: String = (0..MEMBERS.len())
                .map(|member| self.log_tail(member))
                .collect();
            format!("timed out waiting for {what}: {last}{logs}")
        };
        let result = follow(Deadline::after(WAIT_TIMEOUT), poll, unfinished).await;
        result.map_err(|error| anyhow::Error::msg(error.message))
    }

    fn log_tail(&self, member: usize) -> String {
        let log = fs::read(self.layout.log(member)).unwrap_or_default();
        let log = String::from_utf8_lossy(&log);
        let lines: Vec<&str> = log.lines().collect();
        let tail = lines[lines.len().saturating_sub(LOG_LINES)..].join("\n  ");
        format!("\nend of the log of {}:\n  {tail}", MEMBERS[member])
    }

    /// Kills the members and any restored copies, and removes all files.
    pub fn remove(&mut self) -> Result<()> {
        if std::mem::replace(&mut self.is_removed, true) {
            return Ok(());
        }
        let copies = fs::read_dir(self.layout.copies()).into_iter().flatten();
        let copies: Vec<DirectoryId> = copies
            .flatten()
            .filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()))
            .filter_map(|entry| DirectoryId::of(&entry.path()).ok())
            .collect();
        processes::kill_trees(&copies, |process| {
            process.is_postgres_in_data_dir
                || (processes::is_child(process) && !self.inherited_children.contains(&process.pid))
        })?;
        let root = self.layout.root();
        fs::remove_dir_all(root).with_context(|| format!("could not remove {}", root.display()))
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if let Err(error) = self.remove() {
            super::progress(&format!("clusterctl: {error:#}"));
        }
    }
}

fn ready_primary(status: &v1::Status) -> Result<usize> {
    // Not `healthy`: an unprivileged member does not pass the checks of a production host.
    let wanted = Wait {
        healthy: false,
        primary: None,
        streaming: true,
        open: true,
        timeout: WAIT_TIMEOUT,
    };
    let mut missing = unmet(status, &wanted);
    if status.voters_up < 3 {
        missing.push("three voters".to_owned());
    }
    let sync = status.confirming();
    if sync.is_settling || !sync.is_proven || sync.members.is_empty() {
        missing.push("synchronous replication".to_owned());
    }
    let is_primary = |name: &&str| status.primary() == Some(*name);
    match MEMBERS.iter().position(is_primary) {
        Some(primary) if missing.is_empty() => Ok(primary),
        Some(_) | None => bail!("missing: {}", missing.join("; ")),
    }
}
