//! The faults of a host that operators report. Requires
//! [`crate::ClusterBuilder::start_with_private_files`].

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use rustix::process::{Resource, Rlimit, getrlimit};

use super::clocks::ClockSkew;
use super::private_files::LIBRARY;
use crate::cluster::host::Host;
use crate::cluster::member::is_stopped;
use crate::{Cluster, Cut, Member, wait_until};

/// How long a fault may take to show its effect.
const EFFECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The step of the wall clock, in seconds.
const STEP: i64 = 3600;
/// The largest packet that passes a black hole, as in a tunnel. The hosts assume 1500 bytes.
const PATH_MTU: u16 = 1400;
/// A number of inodes that no test exhausts.
const ENOUGH_INODES: u64 = 1_000_000;

/// A fault of one host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum HostFault {
    /// Delete PostgreSQL's files in `/dev/shm`, as logind's `RemoveIPC` does.
    SharedMemory,
    /// Delete the Unix sockets of PostgreSQL and the guard, as a cleaning job does.
    Sockets,
    /// Delete a library that every session loads.
    Library,
    /// Revoke all permissions on the directory `base`.
    Permissions,
    /// Leave the postmaster no file descriptor.
    Descriptors,
    /// Leave the postmaster no process.
    Processes,
    /// Leave the data volume no inode.
    Inodes,
    /// Step the wall clocks of the daemon and PostgreSQL an hour ahead.
    ClockAhead,
    /// Step them an hour back.
    ClockBack,
    /// Drop large packets between the member and the others.
    Mtu,
    /// Delete the locale of the application's database, as regenerating the locales can.
    Locale,
    /// Drop all packets between the member and the others.
    Isolation,
}

/// A fault on one member.
#[derive(Debug)]
pub struct ActiveFault {
    fault: HostFault,
    member: usize,
    /// The length of the server's log before the fault.
    log_length: usize,
    /// Where each deleted file was, and where it is kept for the repair.
    deleted: Vec<(PathBuf, PathBuf)>,
}

impl HostFault {
    /// Whether the fault impairs the member's links to the others.
    pub fn is_partition(self) -> bool {
        matches!(self, Self::Mtu | Self::Isolation)
    }

    /// Injects the fault on these members, and waits for its effect on each. Clients must be
    /// logging in and writing meanwhile.
    pub fn inject(self, cluster: &Cluster, members: &[usize]) -> Result<Vec<ActiveFault>> {
        let begin = |member: &usize| ActiveFault::begin(self, cluster, *member);
        let active: Vec<_> = members.iter().map(begin).collect::<Result<_>>()?;
        for fault in &active {
            let name = &cluster.members[fault.member].name;
            let what = format!("the effect of {self:?} on {name}");
            wait_until(&what, EFFECT_TIMEOUT, || {
                fault.verify(cluster).map_err(|error| format!("{error:#}"))
            })?;
        }
        if self == Self::Inodes {
            // A busy server needs a new file within minutes. These statements may fail for that reason.
            for statement in ["SELECT pg_switch_wal()", "CHECKPOINT"] {
                (0..cluster.members.len()).for_each(|member| drop(cluster.sql(member, statement)));
            }
        }
        Ok(active)
    }
}

impl ActiveFault {
    fn begin(fault: HostFault, cluster: &Cluster, index: usize) -> Result<Self> {
        let member = &cluster.members[index];
        let mut active = Self {
            fault,
            member: index,
            log_length: server_log(member).len(),
            deleted: Vec::new(),
        };
        match fault {
            HostFault::SharedMemory => active.delete(member, segments(member)?),
            HostFault::Sockets => active.delete(member, sockets(member)?),
            HostFault::Library => active.delete(member, vec![member.library()]),
            HostFault::Locale => active.delete(member, vec![member.locale()]),
            HostFault::Permissions => set_base_mode(member, 0),
            HostFault::Descriptors => limit(member, member.postmaster_pid()?, "nofile", "3"),
            HostFault::Processes => limit(member, member.postmaster_pid()?, "nproc", "1"),
            HostFault::Inodes => exhaust_inodes(member),
            HostFault::ClockAhead => step_clocks(member, STEP),
            HostFault::ClockBack => step_clocks(member, -STEP),
            HostFault::Mtu => member.cut(&Cut::Larger(cluster.peers_of(index), PATH_MTU)),
            HostFault::Isolation => cluster.isolate(index),
        }
        .with_context(|| format!("inject {fault:?} on {}", member.name))?;
        Ok(active)
    }

    /// Fails unless the fault has had its effect.
    fn verify(&self, cluster: &Cluster) -> Result<()> {
        let member = &cluster.members[self.member];
        let logged = |text: &str| {
            let log = server_log(member);
            let recent = String::from_utf8_lossy(log.get(self.log_length..).unwrap_or(&log));
            ensure!(recent.contains(text), "PostgreSQL has not logged `{text}`");
            Ok(())
        };
        match self.fault {
            HostFault::SharedMemory => logged("could not open shared memory segment"),
            HostFault::Library => logged(&format!("could not access file \"{LIBRARY}\"")),
            HostFault::Locale => logged("database locale is incompatible"),
            HostFault::Permissions => logged("Permission denied"),
            HostFault::Descriptors => logged("Too many open files"),
            HostFault::Processes => logged("could not fork"),
            HostFault::Sockets => {
                ensure!(sockets(member)?.is_empty(), "a socket is left");
                Ok(())
            }
            HostFault::Inodes => {
                // A file that was removed meanwhile has freed an inode, which this takes.
                let file = tempfile::NamedTempFile::new_in(member.volume());
                let kind = file
                    .and_then(|file| Ok(file.keep()?))
                    .map_err(|it| it.kind());
                ensure!(
                    kind.err() == Some(ErrorKind::StorageFull),
                    "an inode is free"
                );
                Ok(())
            }
            HostFault::ClockAhead => require_stepped_clocks(cluster, self.member, STEP),
            HostFault::ClockBack => require_stepped_clocks(cluster, self.member, -STEP),
            HostFault::Mtu | HostFault::Isolation => {
                // If both ends have the fault, only the sender counts the packet.
                let dropped: Result<u64> = cluster.members.iter().map(Member::dropped).sum();
                ensure!(dropped? > 0, "no packet was dropped");
                Ok(())
            }
        }
    }

    /// Removes the cause of the fault. It restarts nothing.
    pub fn repair(self, cluster: &Cluster) -> Result<()> {
        let member = &cluster.members[self.member];
        match self.fault {
            HostFault::SharedMemory
            | HostFault::Sockets
            | HostFault::Library
            | HostFault::Locale => self.restore(),
            HostFault::Permissions => set_base_mode(member, 0o700),
            HostFault::Descriptors => reset_limits(member, "nofile", getrlimit(Resource::Nofile)),
            HostFault::Processes => reset_limits(member, "nproc", getrlimit(Resource::Nproc)),
            HostFault::Inodes => set_inodes(member, ENOUGH_INODES),
            HostFault::ClockAhead | HostFault::ClockBack => step_clocks(member, 0),
            HostFault::Mtu | HostFault::Isolation => member.heal(),
        }
        .with_context(|| format!("repair {:?} on {}", self.fault, member.name))
    }

    /// Moves files out of the host's sight.
    fn delete(&mut self, member: &Member, paths: Vec<PathBuf>) -> Result<()> {
        ensure!(!paths.is_empty(), "there is nothing to delete");
        for (number, path) in paths.into_iter().enumerate() {
            let kept = member.folder.join(format!("deleted-{number}"));
            fs::rename(&path, &kept).with_context(|| format!("move {}", path.display()))?;
            self.deleted.push((path, kept));
        }
        Ok(())
    }

    /// Puts the deleted files back, unless a restart has replaced them.
    fn restore(&self) -> Result<()> {
        for (path, kept) in &self.deleted {
            if path.exists() {
                fs::remove_file(kept)?;
            } else {
                fs::rename(kept, path)?;
            }
        }
        Ok(())
    }
}

fn server_log(member: &Member) -> Vec<u8> {
    fs::read(member.state_dir().join("postgres/postgresql.log")).unwrap_or_default()
}

fn list(folder: &Path, is_wanted: impl Fn(&fs::DirEntry) -> bool) -> Result<Vec<PathBuf>> {
    let entries = fs::read_dir(folder).with_context(|| format!("list {}", folder.display()))?;
    let wanted = entries.flatten().filter(is_wanted);
    Ok(wanted.map(|entry| entry.path()).collect())
}

fn segments(member: &Member) -> Result<Vec<PathBuf>> {
    list(&member.shared_memory(), |entry| {
        let name = entry.file_name();
        name.to_string_lossy().starts_with("PostgreSQL.")
    })
}

fn sockets(member: &Member) -> Result<Vec<PathBuf>> {
    let is_socket = |entry: &fs::DirEntry| entry.file_type().is_ok_and(|kind| kind.is_socket());
    let state = member.state_dir();
    Ok([
        list(&state, is_socket)?,
        list(&state.join("socket"), is_socket)?,
    ]
    .concat())
}

fn set_base_mode(member: &Member, mode: u32) -> Result<()> {
    let base = member.data_dir().join("base");
    match fs::set_permissions(base, fs::Permissions::from_mode(mode)) {
        // A clone is replacing the data directory.
        Err(error) if error.kind() == ErrorKind::NotFound && mode != 0 => Ok(()),
        result => Ok(result?),
    }
}

/// Sets a soft limit of one process, which its new children inherit. Its owner may do that, whereas
/// root needs a capability that containers lack.
fn limit(member: &Member, pid: i32, resource: &str, soft: &str) -> Result<()> {
    let mut prlimit = member.host.command_as_postgres(Path::new("prlimit"));
    prlimit.args([format!("--pid={pid}"), format!("--{resource}={soft}:")]);
    Host::run(prlimit).map(drop)
}

fn reset_limits(member: &Member, resource: &str, usual: Rlimit) -> Result<()> {
    let soft = usual
        .current
        .map_or("unlimited".to_owned(), |it| it.to_string());
    for (pid, _) in member.postgres_processes() {
        let reset = limit(member, pid, resource, &soft);
        // The process may have exited meanwhile.
        if !is_stopped(pid) {
            reset?;
        }
    }
    Ok(())
}

fn exhaust_inodes(member: &Member) -> Result<()> {
    // The kernel refuses a limit below the use, which may have just grown.
    wait_until("a lower limit of inodes", EFFECT_TIMEOUT, || {
        let usage = rustix::fs::statvfs(member.volume()).map_err(|error| error.to_string())?;
        set_inodes(member, usage.f_files - usage.f_ffree).map_err(|error| format!("{error:#}"))
    })
}

fn set_inodes(member: &Member, count: u64) -> Result<()> {
    let mut remount = Command::new("mount");
    remount.args(["-o", &format!("remount,nr_inodes={count}")]);
    remount.arg(member.mounted_volume()?);
    Host::run(remount).map(drop)
}

fn step_clocks(member: &Member, wall: i64) -> Result<()> {
    member.step_server_clock(wall)?;
    member.set_clock(ClockSkew {
        wall,
        ..ClockSkew::default()
    })
}

fn require_stepped_clocks(cluster: &Cluster, member: usize, step: i64) -> Result<()> {
    let server = cluster.sql(member, "SELECT extract(epoch FROM now())::bigint")?;
    let daemon = cluster.read(member, "/ui/state")?.json()["at_unix_ms"].as_i64();
    let real = i64::try_from(SystemTime::UNIX_EPOCH.elapsed()?.as_secs())?;
    let times = [
        server.concat().parse()?,
        daemon.context("the daemon shows no time")? / 1000,
    ];
    let offsets = times.map(|time: i64| time - real);
    ensure!(
        offsets.iter().all(|offset| offset.abs_diff(step) < 60),
        "PostgreSQL and the daemon are ahead by {offsets:?} s"
    );
    Ok(())
}
