//! Makes the postmaster's TCP sockets refuse connections, and accept them again, without a restart.
//!
//! A listening socket that is bound to a network interface matches only packets from that
//! interface. Bound to one that does not exist, it matches none, and the kernel answers as it does
//! for a closed port. See `docs/internals/decisions/0019-closed-servers-look-unavailable.md`.

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};

use rustix::net::sockopt::{socket_acceptconn, socket_domain};
use rustix::net::{AddressFamily, SocketType, socket};
use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, getpid, pidfd_getfd, pidfd_open};

use crate::sys;

/// Set in an interface index, this bit makes it name no interface. Clearing it restores the
/// original binding, such as a VRF.
const NO_SUCH_INTERFACE: i32 = 1 << 30;

/// Whether the kernel and this process's privileges allow [`set_reachable`] in both directions.
/// Any user may bind a socket, but only one with `CAP_NET_RAW` may undo it.
pub fn is_supported() -> bool {
    let round_trip = || -> io::Result<()> {
        let own = socket(AddressFamily::INET, SocketType::STREAM, None)?;
        let process = pidfd_open(getpid(), PidfdFlags::empty())?;
        let copy = pidfd_getfd(&process, own.as_raw_fd(), PidfdGetfdFlags::empty())?;
        bind(copy.as_fd(), false)?;
        bind(copy.as_fd(), true)
    };
    round_trip().is_ok()
}

/// Changes all listening TCP sockets of a process, and returns how many it has. Established
/// connections and Unix-domain sockets are not affected.
///
/// # Errors
/// The process has exited, or a system call is not permitted. Some sockets may have been changed.
pub fn set_reachable(pid: i32, is_reachable: bool) -> io::Result<usize> {
    let listeners = listeners(pid)?;
    for listener in &listeners {
        bind(listener.as_fd(), is_reachable)?;
    }
    Ok(listeners.len())
}

fn bind(socket: BorrowedFd<'_>, is_reachable: bool) -> io::Result<()> {
    let original = sys::bound_interface(socket)? & !NO_SUCH_INTERFACE;
    let mark = if is_reachable { 0 } else { NO_SUCH_INTERFACE };
    sys::bind_to_interface(socket, original | mark)
}

/// Copies of the listening TCP sockets of a process. They must not be kept, or the port would stay
/// in use after the process has exited.
pub(crate) fn listeners(pid: i32) -> io::Result<Vec<OwnedFd>> {
    let process = Pid::from_raw(pid).ok_or(io::ErrorKind::InvalidInput)?;
    let process = pidfd_open(process, PidfdFlags::empty())?;
    let mut listeners = Vec::new();
    for number in socket_descriptors(pid)? {
        let copy = match pidfd_getfd(&process, number, PidfdGetfdFlags::empty()) {
            // A connection that was handed to a backend meanwhile.
            Err(rustix::io::Errno::BADF) => continue,
            copy => copy?,
        };
        if socket_acceptconn(&copy).unwrap_or(false) && socket_domain(&copy)? != AddressFamily::UNIX
        {
            listeners.push(copy);
        }
    }
    Ok(listeners)
}

/// Files are left out, because closing a copy of one can wait for its file system.
fn socket_descriptors(pid: i32) -> io::Result<Vec<RawFd>> {
    let mut numbers = Vec::new();
    for entry in std::fs::read_dir(format!("/proc/{pid}/fd"))? {
        let entry = entry?;
        let target = match std::fs::read_link(entry.path()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            target => target?,
        };
        if target.to_string_lossy().starts_with("socket:") {
            numbers.extend(entry.file_name().to_string_lossy().parse::<RawFd>().ok());
        }
    }
    Ok(numbers)
}
