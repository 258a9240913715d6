//! Closes a member's gRPC port in one direction, and follows the Raft leadership.

use std::path::Path;

use anyhow::{Result, ensure};
use cluster_tests::clients::writer::clock;
use cluster_tests::cluster::host::Host;
use cluster_tests::cluster::member::GRPC_PORT;
use cluster_tests::{Cluster, WAIT_TIMEOUT, wait_until};
use serde_json::Value;

use crate::drill::{Drill, LEASE};

/// Applies an nftables `action` to the other members' calls to this one, until it is healed.
pub fn close_port(cluster: &Cluster, member: usize, action: &str) -> Result<()> {
    let peers = cluster.peers_of(member).join(", ");
    let mut nft = cluster.members[member].host.command(Path::new("nft"));
    nft.arg(format!(
        "add rule inet cuts incoming ip saddr {{ {peers} }} tcp dport {GRPC_PORT} {action}"
    ));
    Host::run(nft).map(drop)
}

/// Waits until `observer` knows a Raft leader other than `excluded`, and returns it.
pub fn wait_leader(cluster: &Cluster, observer: usize, excluded: usize) -> Result<usize> {
    let leader = || -> Result<Option<usize>> {
        let mut status = cluster.ctl_command(&["status", "-o", "json"])?;
        status.env("CLUSTERCTL_ENDPOINTS", cluster.members[observer].grpc());
        let status: Value = serde_json::from_str(&Host::run(status)?)?;
        Ok(cluster
            .members
            .iter()
            .position(|member| status["raft_leader"] == member.name.as_str()))
    };
    wait_until("another Raft leader", WAIT_TIMEOUT, || match leader() {
        Ok(Some(leader)) if leader != excluded => Ok(leader),
        other => Err(format!("{other:?}")),
    })
}

/// Injects a fault, under which `member` must not become the Raft leader and the primary must keep
/// running. Three leases cover an election and the attempt to move leadership off the primary.
pub fn require_no_effect(
    cluster: &Cluster,
    drill: &Drill,
    member: usize,
    inject: impl FnOnce() -> Result<()>,
) -> Result<()> {
    let primary = &cluster.members[drill.primary];
    let elections = || -> Result<usize> {
        let log = std::fs::read_to_string(cluster.members[member].log())?;
        Ok(log.matches("became the Raft leader").count())
    };
    drill.wait_writing(clock() + LEASE / 3)?;
    let (postmaster, won) = (primary.postmaster_pid()?, elections()?);
    inject()?;
    drill.wait_writing(clock() + 3 * LEASE)?;
    ensure!(
        primary.postmaster_pid().ok() == Some(postmaster),
        "the primary was stopped"
    );
    wait_leader(cluster, drill.primary, member)?;
    ensure!(elections()? == won, "the impaired member won an election");
    cluster
        .members
        .iter()
        .try_for_each(|member| member.heal())?;
    cluster.wait_replicating(WAIT_TIMEOUT).map(drop)
}
