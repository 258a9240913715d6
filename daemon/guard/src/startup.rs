//! Guard startup: takes the locks, obtains privileges, sets up the control group and kills the
//! processes left by a previous guard.

use std::io;
use std::num::NonZeroU64;
use std::path::Path;
use std::time::Duration;

use nix::sys::signal::{SigSet, Signal as NixSignal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use rustix::mm::{MlockAllFlags, mlockall};
use rustix::process::{Pid, Signal, WaitOptions, kill_process, set_child_subreaper, waitpid};
use rustix::thread::set_current_timer_slack;

use crate::arguments::{Arguments, CgroupChoice};
use crate::cgroup::Groups;
use crate::clock;
use crate::guard::{Guard, Privileges};
use crate::locks::{LockError, Locks};
use crate::log_line;
use crate::processes::DirectoryId;
use crate::protocol::Granted;
use crate::server::Server;
use crate::sys::{self, ChildPlan};
use crate::unmanaged;

/// A hidden argument that starts this binary as the child used to measure kill latency.
pub const WAIT_TO_BE_KILLED: &str = "--wait-to-be-killed";

/// How long to wait for a previous guard's processes to exit before serving clients anyway.
const LEFT_OVER_LIMIT: Duration = Duration::from_secs(10);

/// Why the guard could not start.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The socket or the data directory could not be locked.
    #[error(transparent)]
    Lock(#[from] LockError),
    /// The explicitly configured control group could not be used.
    #[error("could not use the control group")]
    Cgroup(#[source] crate::cgroup::Error),
    /// A required system call failed.
    #[error("could not {operation}")]
    System {
        /// The failed operation.
        operation: &'static str,
        /// The underlying error.
        source: io::Error,
    },
}

fn system(operation: &'static str) -> impl Fn(io::Error) -> Error {
    move |source| Error::System { operation, source }
}

/// Sets up a guard that is ready to serve clients.
///
/// # Errors
///
/// Another guard is running, or a required system call failed.
pub fn start(arguments: Arguments) -> Result<(Guard, Server), Error> {
    let mut locks = Locks::take(&arguments)?;
    if let Some(record) = &arguments.member_record {
        // Signal readiness before waiting: the service manager starts the daemon only afterwards,
        // and the daemon is what stops the running server.
        unmanaged::wait_until_gone(record, &arguments.data_dir, notify_ready);
    }
    set_child_subreaper(Pid::from_raw(1))
        .map_err(|error| system("become a child subreaper")(error.into()))?;
    let signals = take_signals().map_err(system("set up signal handling"))?;
    let name = group_name(&arguments.data_dir);
    let (groups, cgroup) = open_groups(&arguments, &name)?;
    kill_earlier_groups(&mut locks, groups.as_ref(), &name);
    locks
        .record_cgroup(groups.as_ref().map(Groups::root))
        .map_err(system("write the lock file"))?;
    let mut privileges = protect(&arguments, cgroup)?;
    privileges.kill_latency = measure_kill(groups.as_ref());
    log_line!(
        "boot id: {}, real-time priority: {}, memory lock: {}, OOM protection: {}, \
         timer slack: {}, control group: {}, kill latency: {}",
        privileges.boot_id,
        privileges.real_time_priority,
        privileges.memory_lock,
        privileges.oom_protection,
        privileges.timer_slack,
        privileges.cgroup,
        privileges.kill_latency.map_or_else(
            || "not measured".to_owned(),
            |latency| format!("{} us", latency.as_micros())
        )
    );
    let socket = arguments.socket.clone();
    let account = arguments.account.clone();
    let mut guard = Guard::new(arguments, privileges, groups, locks, signals)
        .map_err(system("create the deadline timer"))?;
    guard.kill_left_over(LEFT_OVER_LIMIT);
    let server = Server::listen(&socket, &account).map_err(system("listen on the socket"))?;
    Ok((guard, server))
}

/// Routes signals to a signalfd. SIGTERM and SIGCHLD wake the loop; SIGHUP and SIGINT are
/// discarded. They are blocked rather than ignored, because children would inherit `SIG_IGN`.
fn take_signals() -> io::Result<SignalFd> {
    let mut signals = SigSet::empty();
    for signal in [
        NixSignal::SIGCHLD,
        NixSignal::SIGTERM,
        NixSignal::SIGHUP,
        NixSignal::SIGINT,
    ] {
        signals.add(signal);
    }
    signals.thread_block()?;
    Ok(SignalFd::with_flags(
        &signals,
        SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK,
    )?)
}

/// A control group name that is stable for this directory and unique to it. The path alone could be
/// the same in two containers that share a cgroup hierarchy.
fn group_name(data_dir: &Path) -> String {
    let parent = data_dir
        .parent()
        .and_then(|parent| DirectoryId::of(parent).ok());
    let (dev, ino) = parent.map_or((0, 0), |identity| (identity.dev, identity.ino));
    let name = format!("{dev}:{ino}:{}", data_dir.display());
    // FNV-1a is short and, unlike the standard hasher, stable across releases.
    let hash = name.bytes().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3)
    });
    format!("clusterd-{hash:016x}")
}

fn open_groups(arguments: &Arguments, name: &str) -> Result<(Option<Groups>, Granted), Error> {
    let is_root = nix::unistd::Uid::effective().is_root();
    let owner = is_root.then_some(&arguments.account);
    let (parent, is_needed) = match &arguments.cgroup {
        CgroupChoice::None => return Ok((None, Granted::NotWanted)),
        CgroupChoice::Auto => (None, false),
        CgroupChoice::Below(path) => (Some(path.as_path()), true),
    };
    match Groups::open(parent, name, owner) {
        Ok(groups) => Ok((Some(groups), Granted::Yes)),
        Err(error) if is_needed => Err(Error::Cgroup(error)),
        Err(error) => {
            let source = std::error::Error::source(&error);
            let cause = source.map(|inner| format!(": {inner}")).unwrap_or_default();
            Ok((None, Granted::No(format!("{error}{cause}"))))
        }
    }
}

/// Kills both the previous guard's groups and the current ones, which may be in different parts of
/// the hierarchy.
fn kill_earlier_groups(locks: &mut Locks, groups: Option<&Groups>, name: &str) {
    let earlier = locks.earlier_cgroup().filter(|path| path.ends_with(name));
    let own = groups.map(|groups| groups.root().to_owned());
    for root in earlier.into_iter().chain(own) {
        let end_ns = clock::boottime_ns() + clock::nanoseconds(LEFT_OVER_LIMIT);
        match Groups::kill_left_over(&root) {
            Ok(0) => continue,
            Ok(count) => log_line!(
                Warning,
                "killed {count} left-over processes in {}",
                root.display()
            ),
            Err(error) => log_line!(
                Error,
                "could not kill left-over processes in {}: {error}",
                root.display()
            ),
        }
        while !Groups::is_empty(&root).unwrap_or(false) && clock::boottime_ns() < end_ns {
            std::thread::sleep(Duration::from_millis(1));
        }
    }
}

/// Requests the privileges that keep the guard responsive on an overloaded machine.
fn protect(arguments: &Arguments, cgroup: Granted) -> Result<Privileges, Error> {
    let granted = |result: io::Result<()>| match result {
        Ok(()) => Granted::Yes,
        Err(error) => Granted::No(error.to_string()),
    };
    let priority = arguments.realtime_priority;
    Ok(Privileges {
        boot_id: clock::boot_id().map_err(system("read the boot id"))?,
        real_time_priority: match priority {
            0 => Granted::NotWanted,
            priority => granted(sys::set_real_time_priority(priority)),
        },
        memory_lock: granted(
            mlockall(MlockAllFlags::CURRENT | MlockAllFlags::FUTURE).map_err(Into::into),
        ),
        oom_protection: granted(std::fs::write("/proc/self/oom_score_adj", "-1000")),
        timer_slack: granted(set_current_timer_slack(NonZeroU64::new(1)).map_err(Into::into)),
        cgroup,
        kill_latency: None,
    })
}

/// Measures how long it takes to kill one child, in the same way as a postmaster, and verify it.
fn measure_kill(groups: Option<&Groups>) -> Option<Duration> {
    let plan = ChildPlan::new(
        Path::new("/proc/self/exe"),
        &[WAIT_TO_BE_KILLED.to_owned()],
        &[],
        Path::new("/dev/null"),
        None,
        Signal::KILL,
    )
    .ok()?;
    let group = groups.map(|groups| &groups.postgres);
    let raw_pid = sys::start_child(&plan, group.map(|group| group.procs_file())).ok()?;
    let pid = Pid::from_raw(raw_pid)?;
    let begin_limit = clock::boottime() + Duration::from_secs(1);
    let has_begun = || match group {
        Some(group) => group.processes().is_ok_and(|list| list.contains(&raw_pid)),
        None => crate::processes::read(raw_pid).is_some(),
    };
    while !has_begun() && clock::boottime() < begin_limit {
        std::thread::sleep(Duration::from_millis(1));
    }
    let begin = clock::boottime();
    let killed = group.map(|group| group.kill());
    if !matches!(killed, Some(Ok(()))) {
        let _ = kill_process(pid, Signal::KILL);
    }
    let _ = waitpid(Some(pid), WaitOptions::empty());
    while group.is_some_and(|group| !group.is_empty().unwrap_or(true)) {
        std::thread::sleep(Duration::from_micros(100));
    }
    Some(clock::boottime() - begin)
}

/// Notifies systemd, if it started the guard, that the guard is ready.
pub fn notify_ready() {
    if let Err(error) = notify("READY=1") {
        log_line!(Warning, "could not notify systemd: {error}");
    }
}

/// Sends `state` to systemd, if it expects notifications from this process.
///
/// # Errors
/// Its socket cannot be reached.
pub fn notify(state: &str) -> io::Result<()> {
    use std::os::linux::net::SocketAddrExt;
    use std::os::unix::net::{SocketAddr, UnixDatagram};

    let Ok(name) = std::env::var("NOTIFY_SOCKET") else {
        return Ok(());
    };
    let address = match name.strip_prefix('@') {
        Some(abstract_name) => SocketAddr::from_abstract_name(abstract_name),
        None => SocketAddr::from_pathname(&name),
    };
    UnixDatagram::unbound()?
        .send_to_addr(state.as_bytes(), &address?)
        .map(drop)
}
