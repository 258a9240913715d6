//! Network partitions between members. Only `CutAll` also affects clients.

use std::time::Duration;

use anyhow::Result;
use cluster_tests::clients::writer::clock;
use cluster_tests::cluster::member::{GRPC_PORT, POSTGRES_PORT};
use cluster_tests::{Cluster, Cut};

use super::Fault;

/// How long a flapping network stays in each state.
const FLAP_INTERVAL: Duration = Duration::from_millis(700);

/// Injects a partition.
///
/// # Errors
/// A firewall rule could not be added.
pub fn begin(fault: Fault, cluster: &Cluster, target: usize) -> Result<()> {
    let peers = cluster.peers_of(target);
    let next = vec![
        cluster.members[(target + 1) % cluster.members.len()]
            .host
            .address
            .clone(),
    ];
    let cut = match fault {
        Fault::Mute => Cut::To(peers),
        Fault::Deafen => Cut::From(peers),
        Fault::DeafenOne => Cut::To(next),
        Fault::CutPair => Cut::Peers(next),
        Fault::CutPeerPort => Cut::Port(GRPC_PORT),
        Fault::CutReplication => Cut::PeersPort(peers, POSTGRES_PORT),
        Fault::CloseInbound => Cut::Inbound(peers, GRPC_PORT),
        Fault::CloseOutbound => Cut::Calls(peers, GRPC_PORT),
        Fault::CloseInboundPostgres => Cut::Inbound(peers, POSTGRES_PORT),
        Fault::CloseOutboundPostgres => Cut::Calls(peers, POSTGRES_PORT),
        Fault::HalfOpen => Cut::Open(peers),
        Fault::CutAll => Cut::All,
        Fault::SplitMinority | Fault::SplitMajority | Fault::Bridge | Fault::Ring => {
            return split(fault, cluster, target);
        }
        _ => Cut::Peers(peers),
    };
    cluster.members[target].cut(&cut)
}

/// Partitions groups of members, with firewall rules on both sides.
fn split(fault: Fault, cluster: &Cluster, target: usize) -> Result<()> {
    let count = cluster.members.len();
    for member in 0..count {
        let is_blocked =
            |other: &usize| *other != member && !can_reach(fault, count, target, member, *other);
        let blocked: Vec<String> = (0..count)
            .filter(is_blocked)
            .map(|other| cluster.members[other].host.address.clone())
            .collect();
        if !blocked.is_empty() {
            cluster.members[member].cut(&Cut::Peers(blocked))?;
        }
    }
    Ok(())
}

/// Whether two members can reach each other. Positions are counted from the target.
fn can_reach(fault: Fault, count: usize, target: usize, one: usize, other: usize) -> bool {
    let from_target = |index: usize| (index + count - target) % count;
    let (one, other) = (from_target(one), from_target(other));
    let (small, large) = ((count - 1) / 2, count / 2 + 1);
    match fault {
        Fault::SplitMinority => (one < small) == (other < small),
        Fault::SplitMajority => (one < large) == (other < large),
        Fault::Bridge => {
            // The last member reaches both halves.
            let bridge = count - 1;
            one == bridge
                || other == bridge
                || (one < bridge.div_ceil(2)) == (other < bridge.div_ceil(2))
        }
        _ => matches!((one + count - other) % count, 1) || (other + count - one) % count == 1,
    }
}

/// The members that a split leaves outside a majority whose members all reach each other.
pub fn outside_majority(fault: Fault, count: usize, target: usize) -> Vec<usize> {
    let positions = match fault {
        Fault::SplitMinority => 0..(count - 1) / 2,
        Fault::SplitMajority => count / 2 + 1..count,
        // Each half forms a majority with the bridge, except the smaller half of an even cluster.
        Fault::Bridge if count.is_multiple_of(2) => count / 2..count - 1,
        Fault::Bridge => 0..0,
        _ => 0..count,
    };
    positions
        .map(|position| (target + position) % count)
        .collect()
}

/// Reconnects and isolates the target repeatedly.
///
/// # Errors
/// A firewall rule could not be changed.
pub fn flap(cluster: &Cluster, target: usize, duration: Duration) -> Result<()> {
    let began = clock();
    while clock() - began < duration {
        std::thread::sleep(FLAP_INTERVAL);
        cluster.members[target].heal()?;
        std::thread::sleep(FLAP_INTERVAL);
        cluster.isolate(target)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The members that `member` can reach in a cluster of five with target 2.
    fn reachable_from(fault: Fault, member: usize) -> Vec<usize> {
        let others = (0..5).filter(|other| *other != member);
        others
            .filter(|other| can_reach(fault, 5, 2, member, *other))
            .collect()
    }

    #[test]
    fn half_that_forms_a_majority_with_the_bridge_is_not_down() {
        assert!(outside_majority(Fault::Bridge, 3, 0).is_empty());
        assert!(outside_majority(Fault::Bridge, 5, 2).is_empty());
        assert_eq!(outside_majority(Fault::Bridge, 4, 0), [2]);
    }

    #[test]
    fn partitions_have_the_named_topology() {
        assert_eq!(reachable_from(Fault::SplitMinority, 2), [3]);
        assert_eq!(reachable_from(Fault::SplitMinority, 0), [1, 4]);
        assert_eq!(reachable_from(Fault::SplitMajority, 2), [3, 4]);
        assert_eq!(reachable_from(Fault::SplitMajority, 0), [1]);
        assert_eq!(reachable_from(Fault::Ring, 2), [1, 3]);
        assert_eq!(reachable_from(Fault::Ring, 0), [1, 4]);
        // The member before the target is the bridge. The others reach their own half and the
        // bridge.
        assert_eq!(reachable_from(Fault::Bridge, 1), [0, 2, 3, 4]);
        assert_eq!(reachable_from(Fault::Bridge, 2), [1, 3]);
        assert_eq!(reachable_from(Fault::Bridge, 0), [1, 4]);
    }
}
