//! Resets the connections that clients had to the previous holder of a virtual IP address.
//!
//! A client that awaits a reply sends nothing, so it would never learn that its server is gone. It
//! does answer a segment with a wrong sequence number, and the new holder's kernel answers that with a
//! valid reset. A connection that the new holder knows is not affected.

use std::io::{self, IoSlice};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd as _;
use std::time::Duration;

use nix::libc::{in_addr, in_pktinfo, in6_addr, in6_pktinfo};
use nix::sys::socket::{
    AddressFamily, ControlMessage, MsgFlags, SockFlag, SockProtocol, SockType, SockaddrStorage,
    sendmsg, setsockopt, socket, sockopt,
};

/// A segment can be lost, or arrive before the client has learned the new hardware address.
const DELAYS_MS: [u64; 4] = [0, 600, 1500, 4000];
const HEADER_BYTES: u16 = 20;
/// A header of five words, and the flag ACK.
const LENGTH_AND_FLAGS: u16 = 0x5010;
const WINDOW: u16 = 1024;

/// Sends the segments from the address of `server`, which this host may no longer have.
pub(super) fn provoke(server: SocketAddr, clients: &[SocketAddr]) -> io::Result<()> {
    let open = |family| {
        socket(
            family,
            SockType::Raw,
            SockFlag::SOCK_CLOEXEC,
            SockProtocol::Tcp,
        )
    };
    // Before Linux 5.17, a raw socket cannot be bound to an address that the host lacks.
    let (raw, v4, v6);
    let source = match server.ip() {
        IpAddr::V4(ip) => {
            raw = open(AddressFamily::Inet)?;
            setsockopt(&raw, sockopt::IpTransparent, &true)?;
            let address = in_addr {
                s_addr: u32::from_ne_bytes(ip.octets()),
            };
            v4 = in_pktinfo {
                ipi_ifindex: 0,
                ipi_spec_dst: address,
                ipi_addr: address,
            };
            ControlMessage::Ipv4PacketInfo(&v4)
        }
        IpAddr::V6(ip) => {
            raw = open(AddressFamily::Inet6)?;
            rustix::net::sockopt::set_ipv6_freebind(&raw, true)?;
            v6 = in6_pktinfo {
                ipi6_ifindex: 0,
                ipi6_addr: in6_addr {
                    s6_addr: ip.octets(),
                },
            };
            ControlMessage::Ipv6PacketInfo(&v6)
        }
    };
    for delay in DELAYS_MS {
        std::thread::sleep(Duration::from_millis(delay));
        for &client in clients {
            // A client without a route must not keep the others waiting.
            let _ = sendmsg(
                raw.as_raw_fd(),
                &[IoSlice::new(&segment(server, client))],
                &[source],
                MsgFlags::empty(),
                Some(&SockaddrStorage::from(SocketAddr::new(client.ip(), 0))),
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
