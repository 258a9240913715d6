//! Resets the connections that clients had to the previous holder of a virtual IP address.
//!
//! A client that awaits a reply sends nothing, so it would never learn that its server is gone. It
//! does answer a segment with a wrong sequence number, and this host's kernel answers that with a
//! valid reset. A connection that this host knows is not affected.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd as _;
use std::time::Duration;

use nix::sys::socket::{
    AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, SockaddrStorage, bind, sendto,
    socket,
};

/// A segment can be lost, or arrive before the client has learned the new hardware address.
const DELAYS_MS: [u64; 4] = [0, 600, 1500, 4000];
const HEADER_BYTES: u16 = 20;
/// A header of five words, and the flag ACK.
const LENGTH_AND_FLAGS: u16 = 0x5010;
const WINDOW: u16 = 1024;

/// Fails unless this host has the address of `server`.
pub(super) fn provoke(server: SocketAddr, clients: &[SocketAddr]) -> io::Result<()> {
    let family = if server.is_ipv4() {
        AddressFamily::Inet
    } else {
        AddressFamily::Inet6
    };
    let host = |address: SocketAddr| SockaddrStorage::from(SocketAddr::new(address.ip(), 0));
    let raw = socket(
        family,
        SockType::Raw,
        SockFlag::SOCK_CLOEXEC,
        SockProtocol::Tcp,
    )?;
    bind(raw.as_raw_fd(), &host(server))?;
    for delay in DELAYS_MS {
        std::thread::sleep(Duration::from_millis(delay));
        for &client in clients {
            // A client without a route must not keep the others waiting.
            let _ = sendto(
                raw.as_raw_fd(),
                &segment(server, client),
                &host(client),
                MsgFlags::empty(),
            );
        }
    }
    Ok(())
}

/// An empty TCP segment whose sequence numbers are zero.
fn segment(from: SocketAddr, to: SocketAddr) -> Vec<u8> {
    let header = |checksum| {
        [
            from.port(),
            to.port(),
            0,
            0,
            0,
            0,
            LENGTH_AND_FLAGS,
            WINDOW,
            checksum,
            0,
        ]
    };
    let addresses = [from, to]
        .into_iter()
        .flat_map(|address| match address.ip() {
            IpAddr::V4(ip) => ip.to_ipv6_compatible().segments(),
            IpAddr::V6(ip) => ip.segments(),
        });
    let words = addresses
        .chain([SockProtocol::Tcp as u16, HEADER_BYTES])
        .chain(header(0));
    let sum = words.fold(0_u16, |sum, word| {
        let (sum, carry) = sum.overflowing_add(word);
        sum + u16::from(carry)
    });
    header(!sum)
        .into_iter()
        .flat_map(u16::to_be_bytes)
        .collect()
}
