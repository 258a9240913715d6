//! Makes clients wait while the server is closed to them, and lets the other members through.
//!
//! The guard listens on the postmaster's ports too, with `SO_REUSEPORT`, and a filter gives it every
//! connection from another source. It never reads from one. See
//! `docs/internals/decisions/0019-closed-servers-look-unavailable.md`.

use std::io;
use std::os::fd::{AsFd, OwnedFd};

use nix::libc::{self, sock_filter, sock_fprog};
use nix::sys::socket::setsockopt;
use nix::sys::socket::sockopt::AttachReusePortCbpf;
use rustix::fs::{Uid, fchown, fstat};
use rustix::net::{self, AddressFamily, SocketAddrAny, SocketFlags, SocketType, sockopt};

use crate::protocol::Network;
use crate::{clock, listeners, sys};

/// Longer than a change of primary takes. After that, a client should try another host.
const WAIT_LIMIT_NS: u64 = 1_000_000_000;
/// Resetting this many connections delays the guard by a few milliseconds.
const BACKLOG: i32 = 1024;

/// The sockets of a port are numbered in the order in which they began to listen.
const POSTMASTER: u32 = 0;
const GUARD: u32 = 1;

/// The guard's listening sockets.
#[derive(Debug, Default)]
pub struct WaitingRoom {
    sockets: Vec<(SocketAddrAny, OwnedFd)>,
    emptied_ns: u64,
}

impl WaitingRoom {
    /// Holds the new connections to each TCP socket of a postmaster, and returns how many it has.
    ///
    /// # Errors
    /// The process has exited, or a system call is not permitted. Nothing is held then.
    pub fn open(&mut self, postmaster: i32, admitted: &[Network]) -> io::Result<usize> {
        let now_ns = clock::boottime_ns();
        if self.sockets.is_empty() || now_ns.saturating_sub(self.emptied_ns) >= WAIT_LIMIT_NS {
            self.reset_waiting();
            self.emptied_ns = now_ns;
        }
        let opened = listeners::listeners(postmaster).and_then(|listeners| {
            listeners
                .iter()
                .try_for_each(|it| self.share(it, admitted))?;
            Ok(listeners.len())
        });
        // Without its filter, a socket would take half of the members' connections.
        opened.inspect_err(|_| self.close())
    }

    /// The kernel resets the waiting connections or, with `net.ipv4.tcp_migrate_req`, passes them to the
    /// postmaster.
    pub fn close(&mut self) {
        self.sockets.clear();
    }

    /// Like [`WaitingRoom::close`], for a server that stays closed to clients.
    pub fn turn_away(&mut self) {
        self.reset_waiting();
        self.close();
    }

    fn reset_waiting(&self) {
        for (_, socket) in &self.sockets {
            let waiting = (0..=BACKLOG).map_while(|_| net::accept(socket).ok());
            waiting.for_each(drop);
        }
    }

    fn share(&mut self, listener: &OwnedFd, admitted: &[Network]) -> io::Result<()> {
        let address = net::getsockname(listener)?;
        let mut filter = filter(address.address_family(), admitted);
        if self.sockets.iter().all(|(known, _)| *known != address) {
            let socket = listen_beside(listener, &address)?;
            self.sockets.push((address, socket));
        }
        let program = sock_fprog {
            len: u16::try_from(filter.len()).map_err(io::Error::other)?,
            filter: filter.as_mut_ptr(),
        };
        Ok(setsockopt(listener, AttachReusePortCbpf, &program)?)
    }
}

/// Sockets share a port only if they agree in these options and in their owner.
fn listen_beside(listener: &OwnedFd, address: &SocketAddrAny) -> io::Result<OwnedFd> {
    let (family, flags) = (
        address.address_family(),
        SocketFlags::CLOEXEC | SocketFlags::NONBLOCK,
    );
    let socket = net::socket_with(family, SocketType::STREAM, flags, None)?;
    if family == AddressFamily::INET6 {
        sockopt::set_ipv6_v6only(&socket, sockopt::ipv6_v6only(listener)?)?;
    }
    let interface = sys::bound_interface(listener.as_fd())?;
    if interface != 0 {
        sys::bind_to_interface(socket.as_fd(), interface)?;
    }
    fchown(&socket, Some(Uid::from_raw(fstat(listener)?.st_uid)), None)?;
    sockopt::set_socket_reuseaddr(&socket, true)?;
    sockopt::set_socket_reuseport(&socket, true)?;
    sockopt::set_socket_reuseport(listener, true)?;
    net::bind(&socket, address)?;
    net::listen(&socket, BACKLOG)?;
    Ok(socket)
}

/// A classic BPF program that chooses the socket for a new connection by its source address.
fn filter(family: AddressFamily, admitted: &[Network]) -> Vec<sock_filter> {
    let instruction = |code: u32, skipped: usize, k: u32| sock_filter {
        code: code as u16,
        jt: 0,
        jf: skipped as u8,
        k,
    };
    // The offset and the length of the source address in the IP header.
    let (offset, length) = match family {
        AddressFamily::INET => (12, 4),
        _ => (8, 16),
    };
    let mut program = Vec::new();
    for network in admitted.iter().filter(|it| it.octets.len() == length) {
        let (words, _) = network.octets.as_chunks::<4>();
        for (index, word) in (0..).zip(words) {
            let bits = u32::from(network.prefix).saturating_sub(32 * index);
            let mask = !u32::MAX.checked_shr(bits).unwrap_or(0);
            let at = libc::SKF_NET_OFF.cast_unsigned() + offset + 4 * index;
            // A mismatch skips the remaining words of this network, and its return.
            let rest = 3 * (words.len() - 1 - index as usize) + 1;
            let wanted = u32::from_be_bytes(*word) & mask;
            program.extend([
                instruction(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, at),
                instruction(libc::BPF_ALU | libc::BPF_AND | libc::BPF_K, 0, mask),
                instruction(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, rest, wanted),
            ]);
        }
        program.push(instruction(libc::BPF_RET | libc::BPF_K, 0, POSTMASTER));
    }
    program.push(instruction(libc::BPF_RET | libc::BPF_K, 0, GUARD));
    program
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, SocketAddr, TcpListener};

    use super::*;

    /// Whether a connection from `source` reaches a server that admits `network`.
    fn reaches(source: &str, (network, prefix): (&str, u8)) -> io::Result<bool> {
        let source = SocketAddr::new(source.parse().expect("an address"), 0);
        let octets = match network.parse().expect("an address") {
            IpAddr::V4(address) => address.octets().to_vec(),
            IpAddr::V6(address) => address.octets().to_vec(),
        };
        let server = TcpListener::bind(if source.is_ipv4() {
            "127.0.0.1:0"
        } else {
            "[::1]:0"
        })?;
        let mut room = WaitingRoom::default();
        room.share(&server.try_clone()?.into(), &[Network { octets, prefix }])?;
        let client = net::socket(sockopt::socket_domain(&server)?, SocketType::STREAM, None)?;
        net::bind(&client, &source)?;
        net::connect(&client, &server.local_addr()?)?;
        let ready = |fd| rustix::event::PollFd::new(fd, rustix::event::PollFlags::IN);
        let server = OwnedFd::from(server);
        let mut both = [ready(&server), ready(&room.sockets[0].1)];
        rustix::event::poll(&mut both, None)?;
        Ok(!both[0].revents().is_empty())
    }

    #[test]
    fn only_admitted_networks_reach_the_server() -> io::Result<()> {
        for (source, network, is_admitted) in [
            ("127.0.0.2", ("127.0.0.2", 32), true),
            ("127.0.0.3", ("127.0.0.2", 32), false),
            ("127.0.1.9", ("127.0.0.0", 23), true),
            ("127.0.2.9", ("127.0.0.0", 23), false),
            ("127.0.0.2", ("0.0.0.0", 0), true),
            ("127.0.0.2", ("::", 0), false),
            ("::1", ("::1", 128), true),
            ("::1", ("::2", 128), false),
            ("::1", ("::2", 126), true),
            ("::1", ("1::1", 128), false),
        ] {
            assert_eq!(
                reaches(source, network)?,
                is_admitted,
                "{source} {network:?}"
            );
        }
        Ok(())
    }
}
