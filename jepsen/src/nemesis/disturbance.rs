//! Disturbs all members alike, with a session open on the primary.

use std::time::Duration;

use anyhow::Result;
use cluster_tests::clients::sql;
use cluster_tests::cluster::member::POSTGRES_PORT;
use cluster_tests::faults::disturbance::Disturbance;
use cluster_tests::{Cluster, WAIT_TIMEOUT};
use rand::RngExt as _;
use rand::rngs::StdRng;
use tokio_postgres::Client;

use super::{Active, Fault};

/// Runs a disturbance to its end.
pub fn run(fault: Fault, cluster: &Cluster, primary: usize, rng: &mut StdRng) -> Result<Active> {
    // Sessions must survive 8 s without a quorum. The other lengths exceed the lease plus `probe_limit`.
    let (disturbance, millis) = match fault {
        Fault::LinksDown => (Disturbance::LinksDown, 1500..=8000),
        Fault::HostsStall => (Disturbance::HostsStall, 1500..=8000),
        Fault::CpuStarvation => (Disturbance::CpuStarvation, 10_000..=15_000),
        Fault::SlowLogins => (Disturbance::SlowLogins, 10_000..=15_000),
        _ => (Disturbance::DnsFailure, 10_000..=15_000),
    };
    let length = Duration::from_millis(rng.random_range(millis));
    let address = &cluster.members[primary].host.address;
    let config = cluster.login().config(address, POSTGRES_PORT);
    let mut active = Active::default();
    active.detail = Some(format!("{length:.1?}"));
    // The workloads abandon a session that is slow, so they cannot tell whether it would have survived.
    active.session = Some(cluster.run(async move { sql::connect(&config, WAIT_TIMEOUT).await })?);
    active.writes_due = Some(disturbance.run(cluster, primary, length)?);
    Ok(active)
}

/// Whether a session no longer answers.
pub fn is_lost(cluster: &Cluster, session: Client) -> bool {
    let answer = cluster.run(async move { sql::column(&session, "SELECT 1", WAIT_TIMEOUT).await });
    answer.is_err()
}
