//! Network partitions in each direction. Clients always reach every member, which is the dangerous
//! case.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster_tests::clients::writer::clock;
use cluster_tests::cluster::member::GRPC_PORT;
use cluster_tests::{Cluster, ClusterBuilder, Cut, WAIT_TIMEOUT};

use crate::drill::{Drill, LONGEST_OUTAGE, NO_FAILOVER};

/// Builds a cut from the addresses of the other members.
type MakeCut = fn(Vec<String>) -> Cut;

/// Each cut costs the primary its quorum: there is a successor, and never two primaries at once.
/// Uses mode `async`, where only the lease stops an old primary.
fn partitioned_primary_never_acknowledges_alongside_successor(cluster: &mut Cluster) -> Result<()> {
    cluster.set_mode("async")?;
    let cuts: [(&str, MakeCut); 4] = [
        ("cut off both ways", Cut::Peers),
        ("cannot send to the others", Cut::To),
        ("cannot receive from the others", Cut::From),
        ("peer port blocked while replication continues", |_| {
            Cut::Port(GRPC_PORT)
        }),
    ];
    for (what, cut) in cuts {
        let drill = Drill::begin(cluster)?;
        let old = drill.primary;
        cluster.members[old].cut(&cut(cluster.peers_of(old)))?;
        drill.wait_takeover(cluster).context(what)?;
        cluster.members[old].heal()?;
        cluster.wait_replicating(WAIT_TIMEOUT).context(what)?;
        let (_, outage) = drill.end(cluster).context(what)?;
        ensure!(outage < LONGEST_OUTAGE, "{what}: {outage:?}");
    }
    Ok(())
}
step!(partitioned_primary_never_acknowledges_alongside_successor);

#[test]
fn partitioned_standby_does_not_interrupt_clients() -> Result<()> {
    let cluster = ClusterBuilder::new("cut-standby").start()?;
    let drill = Drill::begin_confirmed(&cluster, 1, 2)?;
    let primary = drill.primary;
    let standbys = (0..3).filter(|index| *index != primary);
    for (cuts, other) in standbys.enumerate() {
        let cut = clock();
        cluster.isolate(other)?;
        drill.wait_writing(cut + Duration::from_secs(5))?;
        // The first standby is one of two synchronous ones and rejoins only after 30 seconds. The
        // second is then the only one, so commits wait until it has left the sync quorum.
        let outage = drill.outage_since(cut);
        let limit = if cuts == 0 {
            NO_FAILOVER
        } else {
            LONGEST_OUTAGE
        };
        ensure!(outage < limit, "cut {cuts}: {outage:?}");
        cluster.members[other].heal()?;
        cluster.wait_replicating(WAIT_TIMEOUT)?;
    }
    let (history, _) = drill.end(&cluster)?;
    ensure!(history.timelines().len() == 1, "there was a failover");
    cluster.finish()
}

#[test]
fn writes_stop_without_a_majority_and_resume_after_healing() -> Result<()> {
    let mut cluster = ClusterBuilder::new("no-majority").start()?;
    let drill = Drill::begin(&cluster)?;
    let primary = drill.primary;
    let others: Vec<usize> = (0..3).filter(|index| *index != primary).collect();
    for other in &others {
        cluster.members[*other].kill_host()?;
    }
    cluster_tests::wait_until("the primary stops", WAIT_TIMEOUT, || {
        match cluster.primaries()[..] {
            [] => Ok(()),
            ref some => Err(format!("{some:?}")),
        }
    })?;
    cluster.start_all()?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    drill.end(&cluster)?;
    cluster.finish()
}
