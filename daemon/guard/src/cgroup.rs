//! The control group that contains the postmaster. A child enters it before `execve`, all its
//! processes can be killed together, and the kernel reports when it is empty.
//!
//! This requires cgroup v2, mounted at `/sys/fs/cgroup` or, on hybrid systems, at
//! `/sys/fs/cgroup/unified`. Without `cgroup.kill` (Linux 5.14), the processes are killed one by
//! one. No controller is enabled: the group only tracks processes and sets no resource limit.

use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::chown;
use std::path::{Path, PathBuf};

use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process};

use crate::privileges::Account;

/// How often a group is listed in one kill without `cgroup.kill`. Each round ends a generation of
/// processes.
const KILL_ROUNDS: u32 = 100;

/// Why a control group could not be set up.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// No cgroup2 file system is mounted, or this process is not in its tree.
    #[error("no cgroup v2 hierarchy that contains this process is mounted")]
    NotMounted,
    /// An operation on a cgroup directory or file failed.
    #[error("could not {operation} {path}")]
    Io {
        /// The failed operation.
        operation: &'static str,
        /// The affected path.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
}

/// One control group and its open files.
#[derive(Debug)]
pub struct Group {
    path: PathBuf,
    procs: File,
    /// `cgroup.kill`, if the kernel has it.
    kill: Option<File>,
}

impl Group {
    fn create(path: PathBuf, owner: Option<&Account>) -> Result<Self, Error> {
        match fs::create_dir(&path) {
            Err(source) if source.kind() != io::ErrorKind::AlreadyExists => {
                return Err(Error::Io {
                    operation: "create",
                    path,
                    source,
                });
            }
            Ok(()) | Err(_) => {}
        }
        let failed = |name: &str| {
            let path = path.join(name);
            move |source| Error::Io {
                operation: "open",
                path,
                source,
            }
        };
        let procs = OpenOptions::new()
            .write(true)
            .open(path.join("cgroup.procs"))
            .map_err(failed("cgroup.procs"))?;
        let kill = open_kill_file(&path).map_err(failed("cgroup.kill"))?;
        // Pressure accounting costs time per cgroup level at every task switch, and the service's
        // own group already provides it. The file does not exist before Linux 6.1.
        let _ = fs::write(path.join("cgroup.pressure"), "0");
        if let Some(account) = owner {
            let kill_file = kill.is_some().then_some("cgroup.kill");
            for name in kill_file.into_iter().chain(["cgroup.procs"]) {
                let file = path.join(name);
                chown(
                    &file,
                    Some(account.uid.as_raw()),
                    Some(account.gid.as_raw()),
                )
                .map_err(|source| Error::Io {
                    operation: "change the owner of",
                    path: file,
                    source,
                })?;
            }
        }
        Ok(Self { path, procs, kill })
    }

    /// The group's directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The `cgroup.procs` file, which a child writes to in order to join the group.
    pub fn procs_file(&self) -> BorrowedFd<'_> {
        self.procs.as_fd()
    }

    /// Sends SIGKILL to all processes in the group, so that none can escape by forking.
    ///
    /// # Errors
    ///
    /// The write to `cgroup.kill` failed, or a process could not be signalled.
    pub fn kill(&self) -> io::Result<()> {
        kill_with(&self.path, self.kill.as_ref())
    }

    /// Whether the kernel has the freezer (Linux 5.2).
    pub fn has_freezer(&self) -> bool {
        self.path.join("cgroup.freeze").exists()
    }

    /// Freezes or thaws the group. The kernel keeps it so if the guard dies.
    ///
    /// # Errors
    /// The kernel has no freezer, or refuses.
    pub fn set_frozen(&self, is_frozen: bool) -> io::Result<()> {
        fs::write(
            self.path.join("cgroup.freeze"),
            if is_frozen { "1" } else { "0" },
        )
    }

    /// Whether the kernel reports that every process of the group is frozen.
    pub fn is_frozen(&self) -> bool {
        let text = fs::read_to_string(self.path.join("cgroup.events"));
        text.is_ok_and(|text| text.lines().any(|line| line == "frozen 1"))
    }

    /// The pids in the group, excluding zombies.
    ///
    /// # Errors
    ///
    /// `cgroup.procs` could not be read.
    pub fn processes(&self) -> io::Result<Vec<i32>> {
        members(&self.path)
    }

    /// Whether the kernel reports that the group and its descendants are empty.
    ///
    /// # Errors
    ///
    /// `cgroup.events` could not be read.
    pub fn is_empty(&self) -> io::Result<bool> {
        let text = fs::read_to_string(self.path.join("cgroup.events"))?;
        Ok(text.lines().any(|line| line == "populated 0"))
    }

    /// Removes the group, unless it still contains a process.
    pub fn remove(self) {
        let _ = fs::remove_dir(&self.path);
    }
}

/// The groups of one guard: `<root>/pg` and `<root>/tools/<id>`.
#[derive(Debug)]
pub struct Groups {
    root: PathBuf,
    owner: Option<Account>,
    /// The postmaster's group.
    pub postgres: Group,
    tools: PathBuf,
}

impl Groups {
    /// Opens or creates the groups below `parent`, or below this process's own group if it is
    /// `None`.
    ///
    /// # Errors
    ///
    /// There is no usable cgroup v2 hierarchy.
    pub fn open(parent: Option<&Path>, name: &str, owner: Option<&Account>) -> Result<Self, Error> {
        let parent = match parent {
            Some(path) => path.to_owned(),
            None => own_group().ok_or(Error::NotMounted)?,
        };
        let root = parent.join(name);
        let make = |path: PathBuf| match fs::create_dir(&path) {
            Err(source) if source.kind() != io::ErrorKind::AlreadyExists => Err(Error::Io {
                operation: "create",
                path,
                source,
            }),
            Ok(()) | Err(_) => Ok(path),
        };
        let root = make(root)?;
        let tools = make(root.join("tools"))?;
        let postgres = Group::create(root.join("pg"), owner)?;
        Ok(Self {
            root,
            owner: owner.cloned(),
            postgres,
            tools,
        })
    }

    /// The directory that contains all groups.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Creates a group for one tool.
    ///
    /// # Errors
    ///
    /// The group could not be created.
    pub fn for_tool(&self, id: u64) -> Result<Group, Error> {
        Group::create(self.tools.join(id.to_string()), self.owner.as_ref())
    }

    /// Kills all processes in the groups below `root` and returns their number. Used at guard
    /// startup.
    ///
    /// # Errors
    ///
    /// The groups could not be read or written.
    pub fn kill_left_over(root: &Path) -> io::Result<usize> {
        let mut groups = vec![root.join("pg"), root.join("tools")];
        match fs::read_dir(root.join("tools")) {
            Ok(entries) => {
                groups.extend(
                    entries
                        .flatten()
                        .map(|entry| entry.path())
                        .filter(|path| path.is_dir()),
                );
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        let mut found = 0;
        for group in groups {
            match fs::read_to_string(group.join("cgroup.procs")) {
                Ok(text) => found += text.lines().count(),
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                Err(error) => return Err(error),
            }
            kill(&group)?;
            if group
                .parent()
                .is_some_and(|parent| parent.ends_with("tools"))
            {
                let _ = fs::remove_dir(&group);
            }
        }
        Ok(found)
    }

    /// Whether all groups below `root` are empty.
    ///
    /// # Errors
    ///
    /// `cgroup.events` could not be read.
    pub fn is_empty(root: &Path) -> io::Result<bool> {
        match fs::read_to_string(root.join("cgroup.events")) {
            Ok(text) => Ok(text.lines().any(|line| line == "populated 0")),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(true),
            Err(error) => Err(error),
        }
    }

    /// Removes the groups, except those that still contain a process.
    pub fn remove(self) {
        let Self {
            root,
            postgres,
            tools,
            ..
        } = self;
        postgres.remove();
        let _ = fs::remove_dir(tools);
        let _ = fs::remove_dir(root);
    }
}

/// Whether `path` is a cgroup v2 directory other than the root.
pub fn is_group(path: &Path) -> bool {
    path.join("cgroup.events").exists()
}

/// Like [`Group::kill`], for the group in the directory `group`.
///
/// # Errors
///
/// The group does not exist or could not be killed.
pub fn kill(group: &Path) -> io::Result<()> {
    kill_with(group, open_kill_file(group)?.as_ref())
}

fn open_kill_file(group: &Path) -> io::Result<Option<File>> {
    let path = group.join("cgroup.kill");
    match OpenOptions::new().write(true).open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        opened => opened.map(Some),
    }
}

/// Without `cgroup.kill`, signals processes until the group has no new one. A process cannot begin
/// a fork once SIGKILL is pending. One that was completing a fork may still add a child, so the
/// caller must verify that the group is empty.
fn kill_with(group: &Path, kill_file: Option<&File>) -> io::Result<()> {
    if let Some(mut file) = kill_file {
        return file.write_all(b"1");
    }
    let (mut signalled, mut result) = (BTreeSet::new(), Ok(()));
    for _ in 0..KILL_ROUNDS {
        let mut pids = members(group)?;
        pids.retain(|pid| signalled.insert(*pid));
        if pids.is_empty() {
            return result;
        }
        for pid in pids.into_iter().filter_map(Pid::from_raw) {
            match kill_process(pid, Signal::KILL) {
                Ok(()) | Err(Errno::SRCH) => {}
                Err(error) => result = Err(error.into()),
            }
        }
    }
    Err(io::Error::other("processes keep joining the control group"))
}

fn members(group: &Path) -> io::Result<Vec<i32>> {
    let text = fs::read_to_string(group.join("cgroup.procs"))?;
    Ok(text.lines().filter_map(|line| line.parse().ok()).collect())
}

/// The directory of this process's own group.
fn own_group() -> Option<PathBuf> {
    let groups = fs::read_to_string("/proc/self/cgroup").ok()?;
    let mounts = fs::read_to_string("/proc/self/mountinfo").ok()?;
    find_group(&groups, &mounts)
}

fn find_group(groups: &str, mounts: &str) -> Option<PathBuf> {
    let own = groups.lines().find_map(|line| line.strip_prefix("0::"))?;
    mounts.lines().find_map(|line| {
        let (before, after) = line.split_once(" - ")?;
        if after.split(' ').next()? != "cgroup2" {
            return None;
        }
        let fields: Vec<&str> = before.split(' ').collect();
        let (mounted, point) = (fields.get(3)?, fields.get(4)?);
        let below = Path::new(own).strip_prefix(mounted).ok()?;
        Some(Path::new(point).join(below))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const HYBRID: &str = "32 31 0:29 / /sys/fs/cgroup/cpu rw - cgroup cgroup rw,cpu\n\
        41 31 0:38 / /sys/fs/cgroup/unified rw,relatime - cgroup2 cgroup2 rw\n";

    #[test]
    fn finds_own_cgroup_on_hybrid_system() {
        let groups = "4:memory:/x\n0::/system.slice/clusterd-guard.service\n";
        assert_eq!(
            find_group(groups, HYBRID),
            Some("/sys/fs/cgroup/unified/system.slice/clusterd-guard.service".into())
        );
        assert_eq!(
            find_group("0::/\n", HYBRID),
            Some("/sys/fs/cgroup/unified/".into())
        );
    }

    #[test]
    fn finds_own_cgroup_below_mounted_subtree() {
        let mounts = "41 31 0:38 /docker/7 /sys/fs/cgroup rw shared:9 - cgroup2 cgroup rw\n";
        assert_eq!(
            find_group("0::/docker/7/a\n", mounts),
            Some("/sys/fs/cgroup/a".into())
        );
        assert_eq!(find_group("0::/elsewhere\n", mounts), None);
    }

    #[test]
    fn finds_no_cgroup_without_cgroup_v2() {
        assert_eq!(find_group("4:memory:/x\n", HYBRID), None);
        assert_eq!(
            find_group("0::/\n", "32 31 0:29 / /c rw - cgroup cgroup rw\n"),
            None
        );
    }
}
