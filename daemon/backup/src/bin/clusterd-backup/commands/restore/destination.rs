//! The directory of a standalone restore: what it may contain, and how an unfinished copy is marked.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use cluster_backup::format::limits::RecordedSettings;
use cluster_backup::local::dirs::is_content;
use cluster_backup::local::layout::MANUAL_START_CONF;
use cluster_backup::local::mounts::is_mount_point;
use cluster_backup::local::pinned::Pinned;
use cluster_backup::restore::UNFINISHED_DIR;
use cluster_host::atomic_file::{self, Options};
use cluster_host::files::{self, if_exists};
use cluster_host::pid_file::PidFile;
use rustix::process::{Pid, Signal, geteuid, kill_process};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use walkdir::WalkDir;
use walkdir::os::unix::MetadataExt as _;

use crate::recovery::{Prepared, config};

const STATE_FILE: &str = "state.json";
/// The postmaster exits before recovery if a directory has the name of this file.
const START_BARRIER: &str = "postmaster.opts";
/// The entries that unpacking must leave alone.
pub const OWN_ENTRIES: [&str; 3] = [UNFINISHED_DIR, START_BARRIER, super::unarchived::DIRECTORY];
/// How long the server of an interrupted run may take to write its buffers and exit.
const STOP_LIMIT: Duration = Duration::from_secs(600);
/// A killed process keeps its lock until it has exited, which takes time on a busy host.
const LOCK_LIMIT: Duration = Duration::from_secs(5);

/// What a later run needs in order to continue.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct State {
    pub system: u64,
    /// The arguments that determine the content of the copy.
    pub request: String,
    /// The target time, which may have been given as "15 minutes ago".
    pub time: Option<String>,
    /// Set once the backup is unpacked and configured.
    pub replay: Option<Replay>,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Replay {
    pub backup: String,
    pub databases: Vec<String>,
    /// The backups that were found damaged before this one was unpacked.
    pub damaged: Vec<String>,
    pub prepared: Prepared,
}

/// What a directory holds before the restore.
pub enum Content {
    Nothing,
    Unfinished(Box<State>),
    /// A stopped server with this system identifier, which `--delta` may replace.
    Data(u64),
}

impl Content {
    /// Changes nothing. Fails unless the restore may write to `into`.
    pub fn of(into: &Path, request: &str, is_delta: bool) -> Result<Content> {
        let marker = into.join(UNFINISHED_DIR);
        lock(&marker, "another restore")?;
        if let Some(text) = if_exists(fs::read(marker.join(STATE_FILE)))? {
            let state: State = serde_json::from_slice(&text)
                .with_context(|| format!("could not parse {UNFINISHED_DIR}/{STATE_FILE}"))?;
            // A server that outlived its command and left recovery may have been written to.
            if state.request == request || state.replay.is_none() || is_recovering(into)? {
                return Ok(Content::Unfinished(Box::new(state)));
            }
        }
        let entries = if_exists(fs::read_dir(into))?.into_iter().flatten();
        let is_own = |entry: fs::DirEntry| OWN_ENTRIES.iter().any(|own| entry.file_name() == *own);
        if entries
            .filter(is_content)
            .all(|entry| entry.is_ok_and(is_own))
        {
            return Ok(Content::Nothing);
        }
        ensure!(
            is_delta,
            "the directory is not empty (--delta replaces the data of a stopped server)"
        );
        let control = RecordedSettings::read(into).context("it is not a data directory")?;
        require_replaceable(into)?;
        Ok(Content::Data(control.system))
    }

    pub fn system(&self) -> Option<u64> {
        match self {
            Content::Nothing => None,
            Content::Unfinished(state) => Some(state.system),
            Content::Data(system) => Some(*system),
        }
    }
}

pub fn is_recovering(data: &Path) -> Result<bool> {
    Ok(data.join("recovery.signal").try_exists()?)
}

fn require_replaceable(data: &Path) -> Result<()> {
    ensure!(
        !data.join(MANUAL_START_CONF).try_exists()? || config::is_standalone(data),
        "a cluster member manages it (use `clusterctl reinit --from-backup` or `clusterctl \
         restore`; if it is only a copy of a member's directory, remove {MANUAL_START_CONF} from it)"
    );
    lock(data, "clusterd-guard")?;
    if let Some(server) = PidFile::of_running(data)? {
        bail!(
            "a server is running in it (process {}): stop it first",
            server.pid
        );
    }
    let owner = data.join("global").metadata()?.uid();
    ensure!(
        owner == geteuid().as_raw(),
        "its files belong to user id {owner}: run the command as that user"
    );
    for entry in entries_below(data) {
        let entry = entry?;
        ensure!(
            !entry.file_type().is_dir() || !is_mount_point(entry.path()),
            "{} is a mount point, which another server may use",
            entry.path().display()
        );
    }
    Ok(())
}

fn entries_below(data: &Path) -> impl Iterator<Item = Result<walkdir::DirEntry, walkdir::Error>> {
    let entries = WalkDir::new(data).min_depth(1).into_iter();
    entries.filter_entry(|entry| entry.file_name() != "lost+found")
}

/// Locks a directory, if it exists.
fn lock(directory: &Path, holder: &str) -> Result<Option<File>> {
    let file = if_exists(File::open(directory))?;
    let deadline = Instant::now() + LOCK_LIMIT;
    // Any other error means that the file system cannot lock directories.
    while let Some(Err(TryLockError::WouldBlock)) = file.as_ref().map(File::try_lock) {
        ensure!(Instant::now() < deadline, "{holder} is using the directory");
        std::thread::sleep(Duration::from_millis(50));
    }
    Ok(file)
}

/// A directory that this process has locked and marked as unfinished.
pub struct Destination {
    /// The path for all writes. Another user cannot redirect it.
    pub data: PathBuf,
    pub state: State,
    _lock: Option<File>,
    _pinned: Option<Pinned>,
}

impl Destination {
    /// Takes over a directory that [`Content::of`] has just accepted.
    pub async fn claim(into: &Path, content: Content) -> Result<Destination> {
        let mut pinned = Pinned::open(into, true)?;
        pinned.as_mut().map(Pinned::reserve).transpose()?;
        let data = pinned.as_ref().map_or(into, Pinned::path).to_owned();
        let marker = data.join(UNFINISHED_DIR);
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&marker)?;
        let mut claimed = Destination {
            _lock: lock(&marker, "another restore")?,
            data,
            state: State::default(),
            _pinned: pinned,
        };
        if let Content::Unfinished(state) = content {
            claimed.state = *state;
            let stopped = tokio::time::timeout(STOP_LIMIT, claimed.stop_server()).await;
            stopped.context("the server of the interrupted restore does not stop")??;
        }
        claimed.block_starts()?;
        Ok(claimed)
    }

    /// A fast shutdown keeps the progress of replay. There may be no `pg_ctl`.
    async fn stop_server(&self) -> Result<()> {
        while let Some(pid) =
            PidFile::of_running(&self.data)?.and_then(|file| Pid::from_raw(file.pid))
        {
            if kill_process(pid, Signal::INT).is_err() {
                // It has exited, or another user's process has its ID since a reboot.
                break;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        if self.state.replay.is_some() {
            crate::commands::ahead::discard(&self.data)?;
        }
        Ok(())
    }

    /// Removes symbolic and hard links, through which a write could reach another server's files.
    pub fn remove_links(&self) -> Result<()> {
        for entry in entries_below(&self.data) {
            let entry = entry?;
            let kind = entry.file_type();
            if kind.is_symlink() || kind.is_file() && entry.metadata()?.nlink() > 1 {
                fs::remove_file(entry.path())?;
            }
        }
        Ok(())
    }

    /// Makes the state durable, after the configuration files that it may rely on.
    pub fn save(&self) -> Result<()> {
        if self.state.replay.is_some() {
            let paths = files::list(&self.data)?;
            let written = paths.iter().filter(|path| path.is_file());
            written
                .chain([&self.data])
                .try_for_each(|path| files::sync(path))?;
        }
        let path = self.data.join(UNFINISHED_DIR).join(STATE_FILE);
        atomic_file::replace(&path, &serde_json::to_vec(&self.state)?, Options::private())
            .with_context(|| format!("could not write {}", path.display()))
    }

    pub fn block_starts(&self) -> Result<()> {
        let barrier = self.data.join(START_BARRIER);
        if !barrier.is_dir() {
            files::remove_tree(&barrier)?;
            fs::create_dir(barrier)?;
        }
        Ok(files::sync(&self.data)?)
    }

    /// Call this only once the configuration makes every start recover to the target.
    pub fn allow_starts(&self) -> Result<()> {
        Ok(fs::remove_dir(self.data.join(START_BARRIER))?)
    }

    pub fn finish(&self) -> Result<()> {
        fs::remove_dir_all(self.data.join(UNFINISHED_DIR))?;
        Ok(files::sync(&self.data)?)
    }
}
