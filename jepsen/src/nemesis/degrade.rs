//! Fails the primary at a random point while its synchronous quorum degrades to zero standbys.
//! Commits that it acknowledged alone must not be lost.

use std::time::Duration;

use anyhow::Result;
use cluster_tests::Cluster;

use super::{Fault, kill, partition, pause};

/// Suspends PostgreSQL on every standby, waits for `delay`, and fails the primary. Then resumes the
/// standbys, so that an unsafe promotion would be possible.
pub fn begin(fault: Fault, cluster: &mut Cluster, primary: usize, delay: Duration) -> Result<()> {
    let databases = (0..cluster.members.len()).filter(|index| !cluster.members[*index].is_witness);
    let standbys: Vec<usize> = databases.filter(|index| *index != primary).collect();
    for standby in &standbys {
        if let Err(error) = cluster.members[*standby].stop_postgres() {
            // The standby may still be restarting after the previous round.
            eprintln!("           {}: {error:#}", cluster.members[*standby].name);
        }
    }
    std::thread::sleep(delay);
    match fault {
        Fault::DegradeThenKill => kill::on_member(Fault::KillHost, &mut cluster.members[primary])?,
        Fault::DegradeThenFreeze => pause::begin(Fault::FreezeHost, &cluster.members[primary])?,
        _ => partition::begin(Fault::Isolate, cluster, primary)?,
    }
    for standby in standbys {
        cluster.members[standby].continue_postgres();
    }
    Ok(())
}
