//! Tells the hosts on a link that this one has a virtual IP address.
//!
//! keepalived does so when it takes the address, but cannot be asked to repeat it.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddrV6};
use std::os::fd::AsRawFd as _;

use cluster_pooler::services;
use nix::libc::ARPHRD_ETHER;
use nix::sys::socket::{
    AddressFamily, LinkAddr, MsgFlags, SockFlag, SockProtocol, SockType, SockaddrIn6, bind, sendto,
    setsockopt, socket, sockopt,
};

type Hardware = [u8; 6];

const BROADCAST: Hardware = [0xff; 6];
/// The Ethernet type of ARP, then: Ethernet, IPv4, the lengths of their addresses, and "request".
const ARP_HEADER: [u8; 10] = [8, 6, 0, 1, 8, 0, 6, 4, 0, 1];
/// A neighbor advertisement with the flag "override". The kernel fills in the checksum.
const ADVERTISEMENT_HEADER: [u8; 8] = [136, 0, 0, 0, 0x20, 0, 0, 0];
/// The option "target link-layer address", and its length in units of 8 bytes.
const HARDWARE_OPTION: [u8; 2] = [2, 1];
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
/// Receivers ignore an advertisement with any other hop limit.
const HOP_LIMIT: i32 = 255;

/// Does nothing unless this host has `vip` on an Ethernet link.
pub(super) fn send(vip: IpAddr) -> io::Result<()> {
    let Some((link, hardware)) = ethernet_link(vip)? else {
        return Ok(());
    };
    match vip {
        IpAddr::V4(vip) => send_arp(vip, &link, hardware),
        IpAddr::V6(vip) => send_advertisement(vip, &link, hardware),
    }
}

fn ethernet_link(vip: IpAddr) -> io::Result<Option<(LinkAddr, Hardware)>> {
    let interfaces = services::interfaces()?;
    let Some((device, _)) = interfaces.iter().find(|(_, it)| it.addr() == vip) else {
        return Ok(None);
    };
    let link = nix::ifaddrs::getifaddrs()?
        .filter(|it| it.interface_name == *device)
        .find_map(|it| it.address?.as_link_addr().copied())
        .filter(|link| link.hatype() == ARPHRD_ETHER);
    Ok(link.and_then(|link| Some((link, link.addr()?))))
}

/// Sends a gratuitous ARP request (RFC 5227).
fn send_arp(vip: Ipv4Addr, link: &LinkAddr, own: Hardware) -> io::Result<()> {
    let flags = SockFlag::SOCK_CLOEXEC;
    let raw = socket(AddressFamily::Packet, SockType::Raw, flags, None)?;
    let vip = vip.octets();
    let frame: [&[u8]; 7] = [&BROADCAST, &own, &ARP_HEADER, &own, &vip, &BROADCAST, &vip];
    sendto(raw.as_raw_fd(), &frame.concat(), link, MsgFlags::empty())?;
    Ok(())
}

/// Sends an unsolicited neighbor advertisement (RFC 4861).
fn send_advertisement(vip: Ipv6Addr, link: &LinkAddr, own: Hardware) -> io::Result<()> {
    let index = u32::try_from(link.ifindex()).map_err(io::Error::other)?;
    let on_link = |address| SockaddrIn6::from(SocketAddrV6::new(address, 0, 0, index));
    let (family, flags) = (AddressFamily::Inet6, SockFlag::SOCK_CLOEXEC);
    let raw = socket(family, SockType::Raw, flags, SockProtocol::IcmpV6)?;
    setsockopt(&raw, sockopt::Ipv6MulticastHops, &HOP_LIMIT)?;
    bind(raw.as_raw_fd(), &on_link(vip))?;
    let message: [&[u8]; 4] = [&ADVERTISEMENT_HEADER, &vip.octets(), &HARDWARE_OPTION, &own];
    let to = on_link(ALL_NODES);
    sendto(raw.as_raw_fd(), &message.concat(), &to, MsgFlags::empty())?;
    Ok(())
}
