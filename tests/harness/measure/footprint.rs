//! The memory, file descriptors and disk space that a daemon uses, to detect leaks in long runs.

use std::fmt;
use std::fs;
use std::path::Path;

use crate::cluster::member::Member;
use crate::measure::usage;

/// One sample of a daemon's resource usage, or the maximum of several.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Footprint {
    /// Resident memory of the daemon and the guard, in bytes.
    pub memory: u64,
    /// Open file descriptors of the daemon and the guard.
    pub descriptors: u64,
    /// Size of the state directory without PostgreSQL's log, in bytes.
    pub disk: u64,
}

impl Footprint {
    /// Samples a member. Returns `None` if one of its processes exits meanwhile.
    pub fn of(member: &Member) -> Option<Self> {
        let ours = member.host.processes().into_iter();
        let ours = ours.filter(|(_, name)| usage::DAEMON_PROCESSES.contains(&name.as_str()));
        let descriptors = |pid: i32| fs::read_dir(format!("/proc/{pid}/fd")).map(Iterator::count);
        let open: Result<Vec<usize>, _> = ours.map(|(pid, _)| descriptors(pid)).collect();
        Some(Self {
            memory: usage::of_host(&member.host, usage::DAEMON_PROCESSES)
                .ok()?
                .resident,
            descriptors: open.ok()?.iter().sum::<usize>() as u64,
            disk: size_of(&member.state_dir()),
        })
    }

    /// The maximum of each field.
    pub fn max(self, other: Self) -> Self {
        Self {
            memory: self.memory.max(other.memory),
            descriptors: self.descriptors.max(other.descriptors),
            disk: self.disk.max(other.disk),
        }
    }

    /// Whether no field exceeds its limit.
    pub fn is_within(self, limits: Self) -> bool {
        self.max(limits) == limits
    }
}

impl fmt::Display for Footprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} MiB of memory, {} descriptors, {} KiB of disk",
            self.memory >> 20,
            self.descriptors,
            self.disk >> 10
        )
    }
}

/// The total size of the files in a directory tree, without PostgreSQL's log.
fn size_of(folder: &Path) -> u64 {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let size = |entry: fs::DirEntry| match entry.file_type() {
        Ok(kind) if kind.is_dir() && entry.file_name() != "postgres" => size_of(&entry.path()),
        // The file may have been removed meanwhile.
        Ok(kind) if kind.is_file() => entry.metadata().map_or(0, |metadata| metadata.len()),
        _ => 0,
    };
    entries.map(size).sum()
}
