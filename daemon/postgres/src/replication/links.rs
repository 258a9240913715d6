//! Tells a broken replication connection from one whose processes are busy.
//!
//! A standby's kernel acknowledges TCP segments and window probes even while its WAL receiver waits
//! for the disk. They go unanswered only if the network has failed.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::IpAddr;
use std::time::Duration;

use cluster_core::MemberName;
use cluster_core::base::postgres::Primary;
use procfs::net::TcpState;
use procfs::process::{FDTarget, Process};
use tokio::time::Instant;

use crate::server::processes;

/// One retransmission is ordinary packet loss, and Linux limits how often it answers window probes.
const UNANSWERED_LIMIT: u32 = 2;

/// Those of `standbys` that have a WAL sender and show no sign of a broken connection.
pub fn intact_links<'a>(
    primary: &Primary,
    standbys: impl Iterator<Item = &'a MemberName>,
) -> BTreeSet<MemberName> {
    let is_intact = |member: &&MemberName| {
        let mut senders = primary.senders.iter();
        senders.any(|sender| sender.holds_slot_of(member) && !is_broken(sender.pid))
    };
    standbys.filter(is_intact).cloned().collect()
}

/// Finds the standbys that have lost their WAL sender and are waiting for a busy primary to log them in.
#[derive(Default)]
pub struct Reconnections(BTreeMap<MemberName, Reconnection>);

struct Reconnection {
    /// The client address of the standby's last WAL sender.
    address: IpAddr,
    seen_waiting: Option<Instant>,
}

impl Reconnections {
    /// Those of `standbys` that were seen waiting for the server on `port` within `window`. A login
    /// has several steps, and the wait is visible only in some of them.
    pub fn waiting<'a>(
        &mut self,
        primary: &Primary,
        standbys: impl Iterator<Item = &'a MemberName>,
        port: u16,
        window: Duration,
    ) -> Vec<MemberName> {
        let mut earlier = std::mem::take(&mut self.0);
        for member in standbys {
            let earlier = earlier.remove(member);
            let sender = primary.senders.iter().find(|it| it.holds_slot_of(member));
            let address = sender.and_then(|it| it.client.parse().ok());
            let Some(address) = address.or(earlier.as_ref().map(|it| it.address)) else {
                continue;
            };
            let seen_waiting = if sender.is_none() && has_unread_data(address, port) {
                Some(Instant::now())
            } else {
                earlier
                    .and_then(|it| it.seen_waiting)
                    .filter(|at| at.elapsed() < window)
            };
            self.0.insert(
                member.clone(),
                Reconnection {
                    address,
                    seen_waiting,
                },
            );
        }
        let waiting = self.0.iter().filter(|(_, it)| it.seen_waiting.is_some());
        waiting.map(|(member, _)| member.clone()).collect()
    }
}

/// Whether data from `client` has reached the kernel but not the server. This includes connections
/// that the postmaster has not accepted yet.
fn has_unread_data(client: IpAddr, port: u16) -> bool {
    let tables = [procfs::net::tcp(), procfs::net::tcp6()];
    tables.into_iter().flatten().flatten().any(|socket| {
        socket.state == TcpState::Established
            && socket.rx_queue > 0
            && socket.local_address.port() == port
            && socket.remote_address.ip().to_canonical() == client.to_canonical()
    })
}

fn is_broken(walsender: i32) -> bool {
    let descriptors = Process::new(walsender).and_then(|process| process.fd());
    let sockets: Vec<u64> = (descriptors.into_iter().flatten().flatten())
        .filter_map(|descriptor| match descriptor.target {
            FDTarget::Socket(inode) => Some(inode),
            _ => None,
        })
        .collect();
    // `procfs` does not expose the counters of these tables.
    let mut tables = ["tcp", "tcp6"]
        .into_iter()
        .filter_map(|table| fs::read_to_string(format!("/proc/{walsender}/net/{table}")).ok());
    processes::is_frozen(walsender)
        || tables.any(|table| {
            let mut rows = table.lines().filter_map(unanswered);
            rows.any(|(inode, count)| sockets.contains(&inode) && count >= UNANSWERED_LIMIT)
        })
}

/// A socket's inode, and its consecutive retransmissions or unanswered probes.
fn unanswered(row: &str) -> Option<(u64, u32)> {
    let mut columns = row.split_whitespace().skip(6);
    let retransmissions = u32::from_str_radix(columns.next()?, 16).ok()?;
    let probes = columns.nth(1)?.parse().ok()?;
    Some((columns.next()?.parse().ok()?, retransmissions.max(probes)))
}
