//! The system calls that need `unsafe`. No other module may use it.
//!
//! Anything that rustix or nix offer safely does not belong here. In `start_child`, the parent does
//! not wait for the `execve`, because loading a binary from a hung disk would block lease
//! enforcement. If the child fails before or in `execve`, it writes a line to its output file and
//! exits with code 127.
#![allow(unsafe_code)]

use std::ffi::{CStr, CString, OsStr};
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, RawFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use nix::libc;
use rustix::process::{Gid, Uid};
use rustix::thread::{set_thread_groups, set_thread_res_gid, set_thread_res_uid};

use crate::privileges::{Account, drop_priority};

/// Exit code of a child whose program could not be executed; the shell's convention.
pub const COULD_NOT_EXECUTE: i32 = 127;

/// The kernel's default timer slack. Children are reset to it, or they would inherit the guard's 1
/// ns.
const DEFAULT_TIMER_SLACK_NS: libc::c_ulong = 50_000;

/// Everything a child needs, prepared before the fork so that the child has little to do.
#[derive(Debug)]
pub struct ChildPlan {
    /// Absolute path of the program.
    program: CString,
    argv: Vec<CString>,
    envp: Vec<CString>,
    /// The file that stdout and stderr are appended to. Opened after dropping privileges.
    output: CString,
    /// The account to switch to, or `None` to keep the guard's user.
    account: Option<Account>,
    /// The signal that the child receives when the guard dies.
    death_signal: i32,
    /// The child's `oom_score_adj`.
    oom_score: &'static CStr,
}

impl ChildPlan {
    /// Checks and converts the strings.
    ///
    /// # Errors
    /// One of the strings contains a NUL byte.
    pub fn new(
        program: &Path,
        args: &[String],
        env: &[(String, String)],
        output: &Path,
        account: Option<&Account>,
        death_signal: rustix::process::Signal,
    ) -> io::Result<Self> {
        let program = c_string(program.as_os_str())?;
        let mut argv = vec![program.clone()];
        for argument in args {
            argv.push(c_string(OsStr::new(argument))?);
        }
        let envp = env
            .iter()
            .map(|(name, value)| c_string(OsStr::new(&format!("{name}={value}"))))
            .collect::<io::Result<Vec<_>>>()?;
        Ok(Self {
            program,
            argv,
            envp,
            output: c_string(output.as_os_str())?,
            account: account.cloned(),
            death_signal: death_signal.as_raw(),
            oom_score: c"0",
        })
    }

    /// Protects a postmaster from the OOM killer, but not its children, as Debian's unit does.
    #[must_use]
    pub fn protecting_postmaster(mut self) -> Self {
        self.oom_score = c"-900";
        self.envp
            .push(c"PG_OOM_ADJUST_FILE=/proc/self/oom_score_adj".to_owned());
        self
    }
}

fn c_string(text: &OsStr) -> io::Result<CString> {
    CString::new(text.as_bytes())
        .map_err(|_| io::Error::new(io::ErrorKind::InvalidInput, "a string contains a NUL byte"))
}

/// Forks a child that executes the plan, and returns its pid immediately.
///
/// # Errors
///
/// The fork failed.
pub fn start_child(plan: &ChildPlan, cgroup_procs: Option<BorrowedFd<'_>>) -> io::Result<i32> {
    let argv = pointers(&plan.argv);
    let envp = pointers(&plan.envp);
    let groups: Vec<libc::gid_t> = plan
        .account
        .iter()
        .flat_map(|account| account.groups.iter().map(|group| group.as_raw()))
        .collect();
    // SAFETY: getpid has no preconditions.
    let guard = unsafe { libc::getpid() };
    // SAFETY: this process has one thread, so the child may call anything; it uses the memory
    // prepared above and never returns.
    let pid = unsafe { libc::fork() };
    match pid {
        -1 => Err(io::Error::last_os_error()),
        0 => {
            let cgroup = cgroup_procs.map(|file| file.as_raw_fd());
            let step = set_up_child(plan, &groups, guard, cgroup)
                // SAFETY: all three point to NUL-terminated data that outlives the call.
                .map(|()| unsafe {
                    libc::execve(plan.program.as_ptr(), argv.as_ptr(), envp.as_ptr());
                })
                .map_or_else(|step| step, |()| "execute the program");
            exit_child(step)
        }
        pid => Ok(pid),
    }
}

fn pointers(strings: &[CString]) -> Vec<*const libc::c_char> {
    strings
        .iter()
        .map(|text| text.as_ptr())
        .chain([std::ptr::null()])
        .collect()
}

/// Reports the failed step on stderr (the output file, once it is open) and exits the child.
fn exit_child(step: &str) -> ! {
    let error = io::Error::last_os_error();
    let text = format!("clusterd-guard: could not {step}: {error}\n");
    // SAFETY: the buffer is valid; _exit ends the child without running the guard's destructors.
    unsafe {
        libc::write(2, text.as_ptr().cast(), text.len());
        libc::_exit(COULD_NOT_EXECUTE)
    }
}

/// Sets up the child. The order matters:
///
/// 1. Join the control group first, so that `cgroup.kill` covers all later steps.
/// 2. Switch user before setting the parent-death signal, which a change of user clears.
/// 3. Open the output after switching user, so that no file is opened with the guard's privileges.
fn set_up_child(
    plan: &ChildPlan,
    groups: &[libc::gid_t],
    guard: libc::pid_t,
    cgroup: Option<RawFd>,
) -> Result<(), &'static str> {
    // SAFETY: plain system calls on valid memory in a process with one thread.
    unsafe {
        if libc::setsid() < 0 {
            return Err("create a session");
        }
        if let Some(file) = cgroup
            && libc::write(file, c"0".as_ptr().cast(), 1) != 1
        {
            return Err("enter the control group");
        }
        reset_scheduling(plan.oom_score);
        libc::umask(0o077);
        if let Some(account) = &plan.account {
            let (uid, gid) = (account.uid.as_raw(), account.gid.as_raw());
            if libc::setgroups(groups.len(), groups.as_ptr()) != 0 {
                return Err("set the groups");
            }
            if libc::setresgid(gid, gid, gid) != 0 || libc::setresuid(uid, uid, uid) != 0 {
                return Err("switch to the configured user");
            }
        }
        if libc::prctl(libc::PR_SET_PDEATHSIG, plan.death_signal as libc::c_ulong) != 0 {
            return Err("set the parent-death signal");
        }
        if libc::getppid() != guard {
            return Err("continue: the guard has already exited");
        }
        if libc::chdir(c"/".as_ptr()) != 0 {
            return Err("change to the root directory");
        }
        redirect(&plan.output)?;
        // The child must inherit none of the guard's descriptors, so close 3 and above on `execve`.
        if libc::syscall(
            libc::SYS_close_range,
            3,
            libc::c_uint::MAX,
            CLOSE_RANGE_CLOEXEC,
        ) != 0
        {
            // The flag needs Linux 5.11.
            for descriptor in extra_descriptors().map_err(|_| "list inherited descriptors")? {
                libc::fcntl(descriptor, libc::F_SETFD, libc::FD_CLOEXEC);
            }
        }
        let mut empty_set: libc::sigset_t = std::mem::zeroed();
        libc::sigemptyset(&raw mut empty_set);
        libc::sigprocmask(
            libc::SIG_SETMASK,
            &raw const empty_set,
            std::ptr::null_mut(),
        );
        // Signals ignored by the guard's parent (nohup, for example) would otherwise stay ignored.
        for signal in 1..32 {
            libc::signal(signal, libc::SIG_DFL);
        }
    }
    Ok(())
}

/// From linux/close_range.h: set close-on-exec instead of closing.
const CLOSE_RANGE_CLOEXEC: libc::c_uint = 4;

/// This process's descriptors from 3 up, including the one that listed them, which is closed.
fn extra_descriptors() -> io::Result<Vec<RawFd>> {
    let mut descriptors = Vec::new();
    for entry in std::fs::read_dir("/proc/self/fd")? {
        let number = entry?.file_name().to_string_lossy().parse::<RawFd>();
        descriptors.extend(number.ok().filter(|number| *number >= 3));
    }
    Ok(descriptors)
}

/// Restores the default scheduling, and sets the OOM score. Errors are ignored, because the kernel
/// resets most of it at fork.
unsafe fn reset_scheduling(oom_score: &CStr) {
    // SAFETY: plain system calls on valid memory.
    unsafe {
        let default_param: libc::sched_param = std::mem::zeroed();
        libc::sched_setscheduler(0, libc::SCHED_OTHER, &raw const default_param);
        libc::prctl(libc::PR_SET_TIMERSLACK, DEFAULT_TIMER_SLACK_NS);
        let file = libc::open(
            c"/proc/self/oom_score_adj".as_ptr(),
            libc::O_WRONLY | libc::O_CLOEXEC,
        );
        if file >= 0 {
            libc::write(file, oom_score.as_ptr().cast(), oom_score.count_bytes());
            libc::close(file);
        }
    }
}

/// stdin from `/dev/null`, stdout and stderr appended to a file that is not a pipe.
unsafe fn redirect(output: &CStr) -> Result<(), &'static str> {
    // SAFETY: plain system calls on valid memory.
    unsafe {
        let null_fd = libc::open(c"/dev/null".as_ptr(), libc::O_RDONLY | libc::O_CLOEXEC);
        if null_fd < 0 || libc::dup2(null_fd, 0) < 0 {
            return Err("open /dev/null");
        }
        let flags = libc::O_WRONLY
            | libc::O_APPEND
            | libc::O_CREAT
            | libc::O_CLOEXEC
            | libc::O_NOCTTY
            | libc::O_NONBLOCK;
        let file = libc::open(output.as_ptr(), flags, 0o600 as libc::c_uint);
        if file < 0 {
            return Err("open the output file");
        }
        let mut metadata: libc::stat = std::mem::zeroed();
        if libc::fstat(file, &raw mut metadata) != 0
            || metadata.st_mode & libc::S_IFMT == libc::S_IFIFO
        {
            return Err("use the output file: it is a pipe");
        }
        if libc::dup2(file, 1) < 0 || libc::dup2(file, 2) < 0 {
            return Err("redirect the output");
        }
    }
    Ok(())
}

/// Enables SCHED_FIFO for this thread. Children do not inherit it.
///
/// # Errors
///
/// The kernel does not permit it.
pub fn set_real_time_priority(priority: i32) -> io::Result<()> {
    // SAFETY: the structure is valid for the call; 0 is this thread.
    let result = unsafe {
        let mut param: libc::sched_param = std::mem::zeroed();
        param.sched_priority = priority;
        libc::sched_setscheduler(
            0,
            libc::SCHED_FIFO | libc::SCHED_RESET_ON_FORK,
            &raw const param,
        )
    };
    if result == 0 {
        Ok(())
    } else {
        Err(io::Error::last_os_error())
    }
}

/// Makes the future children of a process start without a negative nice value.
///
/// # Errors
///
/// The process has exited, or the kernel does not permit it.
pub fn reset_priority_on_fork(pid: i32) -> io::Result<()> {
    // SAFETY: the structure is valid for the call.
    let result = unsafe {
        let param: libc::sched_param = std::mem::zeroed();
        let policy = libc::SCHED_OTHER | libc::SCHED_RESET_ON_FORK;
        libc::sched_setscheduler(pid, policy, &raw const param)
    };
    nix::Error::result(result)?;
    Ok(())
}

/// Closes all inherited descriptors from 3 up.
///
/// # Errors
///
/// The kernel is older than 5.9, and `/proc` could not be read.
pub fn close_inherited() -> io::Result<()> {
    // SAFETY: called first thing in `main`, before any descriptor is owned by a value.
    unsafe {
        if libc::syscall(libc::SYS_close_range, 3, libc::c_uint::MAX, 0) != 0 {
            for descriptor in extra_descriptors()? {
                libc::close(descriptor);
            }
        }
    }
    Ok(())
}

/// Sets the timeout of a watchdog device; false if the file is not such a device.
pub fn set_watchdog_timeout(device: BorrowedFd<'_>, seconds: i32) -> bool {
    /// `_IOWR('W', 6, int)` of linux/watchdog.h.
    const WDIOC_SETTIMEOUT: libc::c_ulong = 0xc004_5706;
    let mut value: libc::c_int = seconds;
    // SAFETY: the request reads and writes one int, which outlives the call.
    unsafe { libc::ioctl(device.as_raw_fd(), WDIOC_SETTIMEOUT as _, &raw mut value) == 0 }
}

/// The index of the network interface that a socket is bound to, or 0.
///
/// # Errors
/// The descriptor is not a socket, or the kernel is older than 5.1.
pub fn bound_interface(socket: BorrowedFd<'_>) -> io::Result<i32> {
    let mut index: libc::c_int = 0;
    let mut length = INT_LENGTH;
    // SAFETY: the call writes at most `length` bytes to `index`, and both outlive it.
    let result = unsafe {
        libc::getsockopt(
            socket.as_raw_fd(),
            libc::SOL_SOCKET,
            libc::SO_BINDTOIFINDEX,
            (&raw mut index).cast(),
            &raw mut length,
        )
    };
    nix::Error::result(result)?;
    Ok(index)
}

/// Binds a socket to the network interface with this index, which need not exist. 0 unbinds it.
///
/// # Errors
/// The socket is already bound and this process lacks `CAP_NET_RAW`, or the kernel is too old.
pub fn bind_to_interface(socket: BorrowedFd<'_>, index: i32) -> io::Result<()> {
    // SAFETY: the call reads one int, which outlives it.
    let result = unsafe {
        libc::setsockopt(
            socket.as_raw_fd(),
            libc::SOL_SOCKET,
            libc::SO_BINDTOIFINDEX,
            (&raw const index).cast(),
            INT_LENGTH,
        )
    };
    nix::Error::result(result)?;
    Ok(())
}

const INT_LENGTH: libc::socklen_t = size_of::<libc::c_int>() as libc::socklen_t;

/// Makes the command start in its own session, and as root if this process kept root as its saved
/// user id (`privileges::drop_to`). Otherwise the child keeps the current user.
pub fn own_session_as_root(command: &mut Command) {
    let become_root = || {
        // SAFETY: async-signal-safe system calls between fork and exec.
        unsafe {
            if libc::setsid() < 0 {
                return Err(io::Error::last_os_error());
            }
            regain_root();
        }
        Ok(())
    };
    // SAFETY: the closure makes only async-signal-safe calls and touches no memory of the parent.
    unsafe { command.pre_exec(become_root) };
}

/// Makes the command start with [`drop_priority`] applied.
pub fn without_inherited_priority(command: &mut Command) {
    let prepare = || {
        // After a change of user, root owns the files in `/proc/self` until the exec.
        let _ = nix::sys::prctl::set_dumpable(true);
        drop_priority();
        Ok(())
    };
    // SAFETY: the closure makes only async-signal-safe calls and touches no memory of the parent.
    unsafe { command.pre_exec(prepare) };
}

/// Prepares the command to replace this process (`exec`), as root if root is the saved user id.
/// SIGHUP is ignored until the new program installs its handler, so an early one does not terminate
/// it.
pub fn in_place_as_root(command: &mut Command) {
    let prepare = || {
        // SAFETY: plain system calls; nothing of this program runs after them but the exec.
        unsafe {
            regain_root();
            libc::signal(libc::SIGHUP, libc::SIG_IGN);
        }
        Ok(())
    };
    // SAFETY: as above: no memory is touched.
    unsafe { command.pre_exec(prepare) };
}

/// Switches the calling thread back to root and its group if root is the saved user id, and unblocks
/// all signals.
///
/// The C library would switch every thread. Until the exec ends them, the others would then create
/// files that the next daemon cannot read, and start programs as root.
unsafe fn regain_root() {
    if set_thread_res_uid(Uid::ROOT, Uid::ROOT, Uid::ROOT).is_ok() {
        let _ = set_thread_groups(&[Gid::ROOT]);
        let _ = set_thread_res_gid(Gid::ROOT, Gid::ROOT, Gid::ROOT);
    }
    // SAFETY: async-signal-safe system calls on valid memory.
    unsafe {
        let mut empty_set: libc::sigset_t = std::mem::zeroed();
        libc::sigemptyset(&raw mut empty_set);
        libc::sigprocmask(
            libc::SIG_SETMASK,
            &raw const empty_set,
            std::ptr::null_mut(),
        );
    }
}

/// Makes the allocator return large buffers to the kernel when they are freed.
///
/// By default, glibc raises its `mmap` threshold to the size of the largest freed buffer. Each
/// thread's arena then keeps a whole WAL segment for the life of the process. The threshold also covers
/// sled's 41 unused histograms of 512 KiB, which the main arena would make partly resident.
pub fn release_large_allocations() {
    #[cfg(target_env = "gnu")]
    // SAFETY: sets an allocator parameter, under the allocator's own lock.
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, 512 << 10);
    }
}

/// Makes all threads allocate from one arena. Call it before starting any.
///
/// When buffers pass through a thread pool, each of glibc's arenas otherwise grows to the peak of
/// the whole process.
pub fn share_one_arena() {
    #[cfg(target_env = "gnu")]
    // SAFETY: sets an allocator parameter, under the allocator's own lock.
    unsafe {
        libc::mallopt(libc::M_ARENA_MAX, 1);
    }
}

#[cfg(test)]
mod tests {
    const SEGMENT_KIB: usize = 16 << 10;

    fn anonymous_kib() -> usize {
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        let line = status.lines().find(|line| line.starts_with("RssAnon:"));
        let size = line.unwrap().split_whitespace().nth(1);
        size.unwrap().parse().unwrap()
    }

    #[test]
    fn freed_wal_segments_and_unused_histograms_are_not_resident() {
        super::release_large_allocations();
        super::share_one_arena();
        let before = anonymous_kib();
        let allocate = || Vec::from_iter((0..200).map(|_| vec![0_u8; 512 << 10]));
        let _unused = std::hint::black_box(std::thread::spawn(allocate).join().unwrap());
        for _ in 0..3 {
            std::hint::black_box(vec![1_u8; SEGMENT_KIB << 10]);
        }
        let after = anonymous_kib();
        assert!(
            after < before + SEGMENT_KIB / 2,
            "{before} KiB, then {after}"
        );
    }
}
