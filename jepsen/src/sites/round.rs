//! What the rounds of all kinds share: their result, link faults and `clusterctl` output.

use std::ops::Range;
use std::time::Duration;

use anyhow::{Context, Result};
use cluster_tests::cluster::member::POSTGRES_PORT;
use cluster_tests::{Cluster, Cut, Member, orphans};
use rand::RngExt as _;
use rand::rngs::StdRng;
use serde_json::Value;

use super::options::Fault;

/// How a round ended, if it violated no property.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outcome {
    /// The operation succeeded. Only these rounds count towards `--rounds`.
    Completed,
    /// The operation succeeded, but the fault had no effect on it.
    Missed,
    /// The switchover did not begin.
    Refused,
    /// The switchover began, and the same site is active again.
    Aborted,
}

/// The result of a round.
#[derive(Debug)]
pub struct Round {
    /// How it ended.
    pub outcome: Outcome,
    /// What happened, for the log.
    pub detail: String,
}

/// A random time within a range of milliseconds.
pub fn random_time(rng: &mut StdRng, milliseconds: Range<u64>) -> Duration {
    Duration::from_millis(rng.random_range(milliseconds))
}

fn addresses(cluster: &Cluster) -> Vec<String> {
    let members = cluster.members.iter();
    members.map(|member| member.host.address.clone()).collect()
}

/// Injects `fault` if it concerns the link between the sites.
pub fn break_link(active: &Cluster, passive: &Cluster, fault: Fault) -> Result<()> {
    let (site, cut) = match fault {
        Fault::Cut | Fault::LongCut => (passive, Cut::Peers(addresses(active))),
        Fault::CutToPassive => (passive, Cut::From(addresses(active))),
        Fault::CutToActive => (active, Cut::From(addresses(passive))),
        Fault::Stall | Fault::HeldStall => {
            (passive, Cut::PeersPort(addresses(active), POSTGRES_PORT))
        }
        Fault::None | Fault::KillActive | Fault::KillPassive => return Ok(()),
    };
    site.members.iter().try_for_each(|member| member.cut(&cut))
}

/// Removes the faults of the link, and returns the number of packets that they dropped.
pub fn heal_link(active: &Cluster, passive: &Cluster) -> Result<u64> {
    let members = || active.members.iter().chain(&passive.members);
    let dropped = members().map(Member::dropped).sum::<Result<u64>>()?;
    members().try_for_each(Member::heal)?;
    Ok(dropped)
}

/// The JSON output of a `clusterctl` command that must succeed.
pub fn ctl_json(cluster: &Cluster, arguments: &[&str]) -> Result<Value> {
    let output = cluster.ctl(&[arguments, &["-o", "json"]].concat())?;
    serde_json::from_str(&output).with_context(|| format!("{arguments:?} printed {output}"))
}

/// The JSON output of `clusterctl status`, which exits with an error for an unhealthy cluster.
pub fn status(cluster: &Cluster) -> Result<Value> {
    let output = orphans::output(&mut cluster.ctl_command(&["status", "-o", "json"])?)?;
    serde_json::from_slice(&output.stdout)
        .with_context(|| String::from_utf8_lossy(&output.stderr).into_owned())
}

/// Formats an error for [`cluster_tests::wait_until`].
pub fn observed(error: anyhow::Error) -> String {
    format!("{error:#}")
}
