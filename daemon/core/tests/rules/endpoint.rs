//! The priority of the primary's address, and when the sessions of a lost member end.

use std::net::IpAddr;
use std::time::Duration;

use cluster_core::base::lease::{BootTime, Preset};
use cluster_core::features::endpoint::lost_members::{Silences, lost_addresses};
use cluster_core::features::endpoint::priority::primary_priority;
use cluster_core::{Epoch, LedgerEntry};

use crate::cluster::name;
use crate::failover::decisions::Fixture;

/// Grants an epoch to a member, which seals for it first, and returns that member's priority.
fn promote(fixture: &mut Fixture, member: &str, epoch: u64) -> u64 {
    let (entries, epoch) = (&mut fixture.state.ledger.entries, Epoch(epoch));
    let entry = LedgerEntry {
        epoch,
        member: name(member),
        ..entries[0].clone()
    };
    entries.push(entry);
    fixture.report(member).min_epoch = epoch;
    primary_priority(&fixture.state, &fixture.reports, &name(member), epoch)
}

#[test]
fn a_primary_outranks_every_earlier_one_that_hangs() {
    for first in 2..760 {
        for step in [1, 2, 7, 250] {
            let mut fixture = Fixture::new();
            let a = promote(&mut fixture, "a", first);
            let b = promote(&mut fixture, "b", first + step);
            // A new Raft leader has no report of a member that hangs.
            fixture.reports.remove(&name("a"));
            let c = promote(&mut fixture, "c", first + step * 2);
            assert!(a < b && b < c && c <= 253, "{first}+{step}: {a} {b} {c}");
        }
    }
}

#[test]
fn without_a_rival_the_priority_is_that_of_release_0_4() {
    for epoch in 3..760 {
        let mut fixture = Fixture::new();
        promote(&mut fixture, "a", epoch - 1);
        fixture.report("a").min_epoch = Epoch(epoch);
        assert_eq!(promote(&mut fixture, "b", epoch), 1 + epoch % 250);
    }
}

/// The seconds at which `b` is lost, if it is observed at these seconds and `is_silent` at some.
fn lost_at(seconds: impl Iterator<Item = u64>, is_silent: fn(u64) -> bool) -> Vec<u64> {
    let (mut silences, times) = (Silences::default(), Preset::Lan.times());
    let is_lost = |second: &u64| {
        let silent = Vec::from_iter(is_silent(*second).then(|| name("b")));
        let now = BootTime(Duration::from_secs(*second));
        !silences.observe(silent, now, &times).is_empty()
    };
    seconds.filter(is_lost).collect()
}

#[test]
fn only_an_uninterrupted_silence_that_the_primary_has_watched_ends_sessions() {
    assert_eq!(lost_at(0..30, |_| true), [14, 28]);
    assert!(lost_at(0..100, |second| second % 14 != 0).is_empty());
    let with_own_stall = (0..5).chain(60..65);
    assert!(lost_at(with_own_stall, |_| true).is_empty());
}

#[test]
fn an_address_that_other_clients_may_have_is_never_lost() {
    let ip = |text: &str| text.parse::<IpAddr>().unwrap();
    let (a, b) = (name("a"), name("b"));
    let all = [
        (&a, ip("10.0.0.1")),
        (&b, ip("10.0.0.1")),
        (&b, ip("10.0.0.2")),
        (&b, ip("127.0.0.1")),
    ];
    assert_eq!(lost_addresses(&all, &[name("b")]), [ip("10.0.0.2")].into());
}
