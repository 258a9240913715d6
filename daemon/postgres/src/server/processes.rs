//! Inspects PostgreSQL's processes through `/proc`.
//!
//! `pg_stat_wal_receiver` is empty while a receiver connects, and a frozen startup process keeps an
//! old receiver alive. Only the process list proves that there is none.

use std::fs;

use cluster_core::Lsn;
use cluster_host::wal::SegmentName;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use procfs::process::{LimitValue, Process, Stat, Status, all_processes};

/// The ids of all visible processes.
pub(crate) fn all() -> impl Iterator<Item = i32> {
    let processes = all_processes().into_iter().flatten().flatten();
    processes.map(|process| process.pid)
}

/// `/proc/PID/stat`; `None` if the process does not exist.
pub(crate) fn stat(pid: i32) -> Option<Stat> {
    Process::new(pid).ok()?.stat().ok()
}

fn status(pid: i32) -> Option<Status> {
    Process::new(pid).ok()?.status().ok()
}

/// The process ids of the postmaster's children.
pub(crate) fn children(postmaster: i32) -> Vec<i32> {
    let listed =
        Process::new(postmaster).and_then(|process| process.task_main_thread()?.children());
    match listed {
        Ok(pids) => pids.into_iter().map(u32::cast_signed).collect(),
        // The kernel may be built without `CONFIG_PROC_CHILDREN`.
        Err(_) => all()
            .filter(|pid| parent(*pid) == Some(postmaster))
            .collect(),
    }
}

/// The parent's process id.
pub(crate) fn parent(pid: i32) -> Option<i32> {
    Some(stat(pid)?.ppid)
}

/// `Process::cmdline` requires UTF-8, but role and database names can be in any encoding.
fn command_line(pid: i32) -> Option<Vec<u8>> {
    fs::read(format!("/proc/{pid}/cmdline")).ok()
}

/// A process title without the leading `postgres: <cluster_name>: `.
fn title(pid: i32) -> Option<String> {
    let bytes = command_line(pid)?;
    let text = String::from_utf8_lossy(&bytes);
    let text = text.split('\0').next()?.strip_prefix("postgres: ")?;
    let text = text.split_once(": ").map_or(text, |(_, rest)| rest);
    Some(text.trim_end().to_owned())
}

fn titles(postmaster: i32) -> impl Iterator<Item = (i32, String)> {
    children(postmaster)
        .into_iter()
        .filter_map(|pid| Some((pid, title(pid)?)))
}

/// Whether a title names a client's address, as those of backends and walsenders do.
fn has_client(title: &str) -> bool {
    title.split(' ').skip(2).any(|word| {
        let port = word
            .strip_suffix(')')
            .and_then(|word| word.rsplit_once('('));
        word == "[local]" || port.is_some_and(|(_, port)| port.parse::<u16>().is_ok())
    })
}

fn is_client(title: &str) -> bool {
    has_client(title) && !title.starts_with("walsender ")
}

/// A backend's title starts with its role, which may well be called `startup`.
fn is_auxiliary(title: &str, kind: &str) -> bool {
    title.split(' ').next() == Some(kind) && !has_client(title)
}

fn auxiliary(postmaster: i32, kind: &str) -> Option<(i32, String)> {
    titles(postmaster).find(|(_, title)| is_auxiliary(title, kind))
}

/// Whether a child of the postmaster sends, receives or replays WAL. `None` while it has no title
/// yet.
pub(crate) fn is_replication(pid: i32) -> Option<bool> {
    let title = title(pid)?;
    let is_kind = |kind| is_auxiliary(&title, kind);
    Some(title.starts_with("walsender ") || is_kind("walreceiver") || is_kind("startup"))
}

/// The checkpointer of this postmaster.
pub(crate) fn checkpointer(postmaster: i32) -> Option<i32> {
    auxiliary(postmaster, "checkpointer").map(|(pid, _)| pid)
}

/// The scheduler state, as in `ps`.
fn state(pid: i32) -> Option<char> {
    Some(stat(pid)?.state)
}

/// Whether the process is stopped by SIGSTOP or a debugger.
pub(crate) fn is_frozen(pid: i32) -> bool {
    matches!(state(pid), Some('T' | 't'))
}

/// If the process is frozen or waits to write to a full pipe or socket: its number of context
/// switches, which grows whenever it runs. A wait for the disk does not count.
pub(crate) fn blocked_at(pid: i32) -> Option<u64> {
    const WRITES: [&str; 3] = ["pipe_write", "pipe_wait", "sock_alloc_send"];
    let is_blocked = match state(pid)? {
        'T' | 't' => true,
        'S' => {
            let function = Process::new(pid).ok()?.wchan().ok()?;
            WRITES.iter().any(|name| function.contains(name))
        }
        _ => false,
    };
    is_blocked.then(|| sleep_count(pid))?
}

/// Whether the process has used every descriptor below its limit.
pub(crate) fn is_out_of_descriptors(pid: i32) -> bool {
    let is_out = || {
        let process = Process::new(pid).ok()?;
        let LimitValue::Value(limit) = process.limits().ok()?.max_open_files.soft_limit else {
            return None;
        };
        let open = process.fd().ok()?.flatten();
        let below = open.filter(|it| u64::from(it.fd.unsigned_abs()) < limit);
        Some(below.count() as u64 >= limit)
    };
    is_out() == Some(true)
}

/// Sends a signal. A process that has exited meanwhile needs none.
pub(crate) fn signal(pid: i32, signal: Signal) {
    let _ = kill(Pid::from_raw(pid), signal);
}

/// Whether the process has taken delivery of SIGHUP and gone back to sleep.
pub(crate) fn has_handled_sighup(pid: i32) -> bool {
    status(pid).is_some_and(|status| status.shdpnd & 1 == 0) && state(pid) == Some('S')
}

/// The walreceiver of this postmaster.
pub(crate) fn receiver(postmaster: i32) -> Option<i32> {
    auxiliary(postmaster, "walreceiver").map(|(pid, _)| pid)
}

/// How far a walreceiver has flushed; `None` before its first flush.
pub(crate) fn streaming_position(receiver: i32) -> Option<Lsn> {
    position_in(receiver, &title(receiver)?)
}

/// The highest position that a physical walsender has sent, and therefore found flushed.
pub(crate) fn highest_sent(postmaster: i32) -> Option<Lsn> {
    let senders = titles(postmaster).filter(|(_, title)| title.starts_with("walsender "));
    senders
        .filter_map(|(pid, title)| position_in(pid, &title))
        .max()
}

/// The walsenders that do not stream physical WAL.
pub(crate) fn logical_senders(postmaster: i32) -> impl Iterator<Item = i32> {
    titles(postmaster)
        .filter(|(_, title)| title.starts_with("walsender ") && !title.contains(" streaming "))
        .map(|(pid, _)| pid)
}

/// A title is rewritten in place, so a read may be torn. Returns the lower of two reads.
fn position_in(pid: i32, first: &str) -> Option<Lsn> {
    let position = |title: &str| title.rsplit_once(" streaming ")?.1.parse::<Lsn>().ok();
    position(first).min(position(&title(pid)?))
}

/// The client backends, idle ones first.
pub(crate) fn clients(postmaster: i32) -> Vec<i32> {
    let mut clients: Vec<_> = titles(postmaster)
        .filter(|(_, title)| is_client(title))
        .collect();
    clients.sort_by_key(|(_, title)| !title.ends_with(" idle"));
    clients.into_iter().map(|(pid, _)| pid).collect()
}

/// The backends whose client has not finished logging in, except local ones of `superuser`.
/// Until its startup message arrives, a backend has the postmaster's command line and no role.
pub(crate) fn logins(postmaster: i32, superuser: &str) -> Vec<i32> {
    let inherited = command_line(postmaster).filter(|line| !line.is_empty());
    let mut logins = children(postmaster);
    logins.retain(|pid| {
        inherited.is_some() && command_line(*pid) == inherited
            || title(*pid).is_some_and(|title| is_client_login(&title, superuser))
    });
    logins
}

fn is_client_login(title: &str, superuser: &str) -> bool {
    const PHASES: [&str; 3] = [" initializing", " authentication", " startup"];
    let title = title.trim_suffix(" waiting");
    let is_own = title.starts_with(&format!("{superuser} ")) && title.contains(" [local] ");
    is_client(title) && !is_own && PHASES.iter().any(|phase| title.ends_with(phase))
}

/// Backends whose commit waits for a synchronous standby. The title includes the commit's position.
pub(crate) fn waiting_commits(postmaster: i32) -> Vec<(i32, String)> {
    let is_waiting = |title: &str| {
        title
            .rsplit_once(" waiting for ")
            .is_some_and(|(_, position)| position.parse::<Lsn>().is_ok())
    };
    titles(postmaster)
        .filter(|(_, title)| is_waiting(title))
        .collect()
}

/// The databases in which a local login of `role` waits for a lock; none if the server is frozen.
pub(crate) fn blocked_logins(postmaster: i32, role: &str) -> Vec<String> {
    if is_frozen(postmaster) {
        return Vec::new();
    }
    let database = |(_, title): (i32, String)| {
        let rest = title.strip_prefix(role)?.strip_prefix(' ')?;
        let (database, activity) = rest.rsplit_once(" [local] ")?;
        matches!(activity, "authentication waiting" | "startup waiting")
            .then(|| database.to_owned())
    };
    titles(postmaster).filter_map(database).collect()
}

/// What the startup process is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Replay {
    /// It runs or waits for the disk.
    Busy,
    /// It sleeps in the middle of the WAL: a conflict, a pause or an apply delay.
    Blocked,
    /// It sleeps with no segment open. It closes the segment when it finds no further record.
    WaitsForWal,
}

/// The startup process, once it has begun to read WAL.
pub(crate) struct Startup {
    pub replay: Replay,
    /// The [`SegmentName::position`] of the segment that it replays or waits for.
    pub segment: (u32, u32),
}

/// Inspects the startup process of this postmaster.
pub(crate) fn startup(postmaster: i32) -> Option<Startup> {
    let (pid, title) = auxiliary(postmaster, "startup")?;
    let segment = title.split(' ').find_map(SegmentName::parse)?.position;
    let was_asleep = state(pid) == Some('S');
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd"))
        .into_iter()
        .flatten();
    let has_segment_open = descriptors
        .filter_map(|entry| fs::read_link(entry.ok()?.path()).ok())
        .find_map(|path| SegmentName::parse(path.file_name()?.to_str()?))
        .is_some();
    let replay = if !was_asleep || state(pid) != Some('S') {
        Replay::Busy
    } else if has_segment_open || title.ends_with(" waiting") {
        Replay::Blocked
    } else {
        Replay::WaitsForWal
    };
    Some(Startup { replay, segment })
}

/// The startup process's PID, and how often it has slept (voluntary context switches).
pub(crate) fn startup_sleep_count(postmaster: i32) -> Option<(i32, u64)> {
    let (pid, _) = auxiliary(postmaster, "startup")?;
    Some((pid, sleep_count(pid)?))
}

pub(crate) fn sleep_count(pid: i32) -> Option<u64> {
    status(pid)?.voluntary_ctxt_switches
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_role_name_is_not_mistaken_for_an_auxiliary_process() {
        assert!(is_auxiliary("walreceiver", "walreceiver"));
        assert!(is_auxiliary(
            "walreceiver streaming 0/3000148",
            "walreceiver"
        ));
        for title in [
            "startup app ::1(40112) idle",
            "startup my db [local] SELECT",
            "startups",
        ] {
            assert!(!is_auxiliary(title, "startup"), "{title}");
        }
    }

    #[test]
    fn only_the_login_of_a_client_is_selected() {
        for (title, expected) in [
            ("app shop 10.0.0.1(40112) authentication", true),
            ("app shop [local] startup waiting", true),
            ("postgres shop ::1(40112) initializing", true),
            ("postgres postgres [local] authentication", false),
            ("walsender replicator ::1(40112) authentication", false),
            ("app shop [local] idle", false),
            ("startup waiting", false),
        ] {
            assert_eq!(is_client_login(title, "postgres"), expected, "{title}");
        }
    }

    #[test]
    fn a_writer_to_a_full_pipe_is_blocked_and_a_sleeper_is_not() {
        let blocks = |program: &str| {
            let mut command = std::process::Command::new(program);
            let command = command.arg("60").stdout(std::process::Stdio::piped());
            let mut child = command.spawn().unwrap();
            let pid = child.id().cast_signed();
            while state(pid) != Some('S') {
                std::thread::yield_now();
            }
            let is_blocked = (0..1000).any(|_| blocked_at(pid).is_some());
            child.kill().unwrap();
            child.wait().unwrap();
            is_blocked
        };
        assert_eq!(["yes", "sleep"].map(blocks), [true, false]);
    }

    #[test]
    fn a_child_process_is_listed_and_inspected() {
        let own = std::process::id().cast_signed();
        let mut child = std::process::Command::new("sleep")
            .arg("60")
            .spawn()
            .unwrap();
        let pid = child.id().cast_signed();
        let found = (all().any(|other| other == pid), parent(pid), status(pid));
        child.kill().unwrap();
        child.wait().unwrap();
        assert_eq!((found.0, found.1), (true, Some(own)));
        assert!(found.2.unwrap().voluntary_ctxt_switches.is_some());
        assert_eq!(state(pid), None);
    }
}
