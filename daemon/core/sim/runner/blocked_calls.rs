//! Calls between daemons are blocked in one direction, and stay blocked.

use crate::runner::syntax::Header;
use crate::world::network::SECOND;

/// Whether the calls of a pair `(from, to)` are blocked, given the leader and the primary.
type Blocks = fn((usize, usize), usize, usize) -> bool;

/// Requires a stable Raft leader and an open primary, after exactly this many failovers.
fn check(blocks: Blocks, failovers: u64) {
    for members in ["a b c", "a b c d e"] {
        for (seed, preset) in (1..=30).zip(["fast", "lan", "wan"].iter().cycle()) {
            let line = format!("{members} preset={preset} seed={seed}");
            let words: Vec<&str> = line.split(' ').collect();
            let mut world = Header::read(&words).expect("a valid header").world(true);
            world.must_become_healthy();
            world.run_until(world.now + 10 * SECOND);
            let leader = world.ready_leader().expect("a leader");
            let primary = world.open_primary().expect("a primary");
            let (epoch, count) = (world.log.newest().epoch().0, world.nodes.len());
            for (from, to) in (0..count).flat_map(|from| (0..count).map(move |to| (from, to))) {
                if from != to && blocks((from, to), leader, primary) {
                    world.block_calls(from, to);
                }
            }
            let lease = world.times_of(leader).lease.as_micros() as u64;
            world.run_until(world.now + 2 * lease + 5 * SECOND);
            let has_resumed = world.open_primary().is_some();
            // Longer than the interval between attempts to move leadership off the primary.
            world.run_until(world.now + 40 * SECOND);
            let vote = world.nodes.iter().map(|node| node.raft.leading).max();
            world.run_until(world.now + 40 * SECOND);
            let trace = format!(
                "{line}\n{}",
                world.trace.as_deref().unwrap_or_default().join("\n")
            );
            assert!(
                has_resumed && world.violations.is_empty(),
                "{:?} {trace}",
                world.violations
            );
            assert_eq!(world.log.newest().epoch().0, epoch + failovers, "{trace}");
            assert_eq!(
                world.nodes.iter().map(|node| node.raft.leading).max(),
                vote,
                "{trace}"
            );
        }
    }
}

#[test]
fn leader_that_nobody_can_call_causes_no_failover() {
    check(|(_, to), leader, _| to == leader, 0);
}

#[test]
fn leader_that_the_primary_cannot_call_causes_no_failover() {
    check(|call, leader, primary| call == (primary, leader), 0);
}

#[test]
fn primary_that_nobody_can_call_keeps_its_lease() {
    check(|(_, to), _, primary| to == primary, 0);
}

#[test]
fn primary_that_can_call_nobody_is_replaced() {
    check(|(from, _), _, primary| from == primary, 1);
}
