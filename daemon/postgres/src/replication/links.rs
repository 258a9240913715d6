//! Tells a broken replication connection from one whose processes are busy.
//!
//! A standby's kernel acknowledges TCP segments and window probes even while its WAL receiver waits
//! for the disk. They go unanswered only if the network has failed.

use std::collections::BTreeSet;
use std::fs;

use cluster_core::model::MemberName;
use cluster_core::model::cluster::postgres::Primary;
use procfs::process::{FDTarget, Process};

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
