//! Resets the connections that clients had to the previous holder of a virtual IP address.
//!
//! A client that awaits a reply sends nothing, so it would never learn that its server is gone. It
//! does answer a segment with a wrong sequence number, and the new holder's kernel answers that with a
//! valid reset. A connection that the new holder knows is not affected.
//!
//! Linux translates the address of a plain ACK only if its numbers are not ahead of the connection's,
//! which is one case in four. It does not check those of a SYN-ACK, so each client is sent both.

use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd as _;
use std::time::Duration;

use etherparse::TcpHeader;
use nix::libc::{in_addr, in_pktinfo, in6_addr, in6_pktinfo};
use nix::sys::socket::{
    AddressFamily, ControlMessage, MsgFlags, SockFlag, SockProtocol, SockType, SockaddrStorage,
    sendmsg, setsockopt, socket, sockopt,
};

/// A segment can be lost, or arrive before the client has learned the new hardware address.
const DELAYS_MS: [u64; 4] = [0, 600, 1500, 4000];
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
    send_in_rounds(&DELAYS_MS, clients, |client| {
        let to = SockaddrStorage::from(SocketAddr::new(client.ip(), 0));
        let send = |is_syn| -> io::Result<()> {
            sendmsg(
                raw.as_raw_fd(),
                &[IoSlice::new(&segment(server, client, is_syn)?)],
                &[source],
                MsgFlags::empty(),
                Some(&to),
            )?;
            Ok(())
        };
        // A firewall, also this host's, may drop a SYN-ACK and pass the ACK.
        let (syn_ack, ack) = (send(true), send(false));
        syn_ack.or(ack)
    })
}

/// Sends to every client after each delay. Fails at the end if every attempt for some client failed.
fn send_in_rounds(
    delays_ms: &[u64],
    clients: &[SocketAddr],
    mut send: impl FnMut(SocketAddr) -> io::Result<()>,
) -> io::Result<()> {
    let mut errors = BTreeMap::<_, Vec<_>>::new();
    for &delay in delays_ms {
        std::thread::sleep(Duration::from_millis(delay));
        for &client in clients {
            errors.entry(client).or_default().extend(send(client).err());
        }
    }
    errors.retain(|_, errors| errors.len() >= delays_ms.len());
    let example = errors.iter().find_map(|(to, all)| Some((to, all.last()?)));
    example.map_or(Ok(()), |(client, error)| {
        let (missed, all) = (errors.len(), clients.len());
        Err(io::Error::other(format!(
            "could not send to {missed} of {all} clients, including {client}: {error}"
        )))
    })
}

/// An empty ACK or SYN-ACK whose sequence numbers are zero.
fn segment(from: SocketAddr, to: SocketAddr, is_syn: bool) -> io::Result<Vec<u8>> {
    let mut header = TcpHeader::new(from.port(), to.port(), 0, WINDOW);
    header.ack = true;
    header.syn = is_syn;
    let checksum = match (from.ip(), to.ip()) {
        (IpAddr::V4(from), IpAddr::V4(to)) => {
            header.calc_checksum_ipv4_raw(from.octets(), to.octets(), &[])
        }
        (IpAddr::V6(from), IpAddr::V6(to)) => {
            header.calc_checksum_ipv6_raw(from.octets(), to.octets(), &[])
        }
        _ => return Err(io::Error::other("the address families differ")),
    };
    header.checksum = checksum.map_err(io::Error::other)?;
    Ok(header.to_bytes().to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two rounds for two clients, in which the attempts with these numbers fail.
    fn send(failing: &[usize]) -> Result<(), String> {
        let clients = [1, 2].map(|host| SocketAddr::from(([192, 0, 2, host], 40000)));
        let mut attempts = 0;
        let result = send_in_rounds(&[0, 0], &clients, |_| {
            attempts += 1;
            match failing.contains(&attempts) {
                true => Err(io::Error::other("no route")),
                false => Ok(()),
            }
        });
        assert_eq!(attempts, 4);
        result.map_err(|error| error.to_string())
    }

    #[test]
    fn a_client_that_was_sent_nothing_is_reported_after_all_rounds() {
        assert_eq!(send(&[]), Ok(()));
        assert_eq!(send(&[1, 4]), Ok(()));
        let expected = "could not send to 1 of 2 clients, including 192.0.2.1:40000: no route";
        assert_eq!(send(&[1, 3]), Err(expected.to_owned()));
    }

    #[test]
    fn a_segment_is_a_bare_ack_or_syn_ack_with_the_checksum_of_its_addresses() {
        for (from, to, is_syn, expected) in [
            (
                "192.0.2.1:5432",
                "192.0.2.2:40000",
                false,
                "15389c4000000000000000005010040076580000",
            ),
            (
                "192.0.2.1:5432",
                "192.0.2.2:40000",
                true,
                "15389c4000000000000000005012040076560000",
            ),
            (
                "[2001:db8::1]:5432",
                "[2001:db8::2]:40000",
                false,
                "15389c400000000000000000501004009ee70000",
            ),
        ] {
            let bytes = segment(from.parse().unwrap(), to.parse().unwrap(), is_syn).unwrap();
            assert_eq!(hex::encode(bytes), expected);
        }
    }
}
