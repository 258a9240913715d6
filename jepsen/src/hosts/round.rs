//! One round: a host fault strikes a healthy cluster, persists, and is repaired.

use std::time::Duration;

use anyhow::Result;
use cluster_tests::clients::writer::clock;
use cluster_tests::faults::host_fault::HostFault;
use cluster_tests::{Cluster, WAIT_TIMEOUT, wait_until};
use rand::RngExt as _;
use rand::rngs::StdRng;

use super::options::Target;
use crate::checker::agreement::{self, History};
use crate::checker::{Finding, Verdict};
use crate::observer::{Incidents, Probes};

/// How long a fault persists: 20 s for a failover or restart, and the oracle's grace.
const HOLD: Duration = Duration::from_secs(30);
/// If one member has the fault, a commit is due within this time after [`HOLD`].
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// The result of a round.
pub struct Round {
    /// The names of the members with the fault.
    pub members: Vec<String>,
    pub history: History,
    pub verdict: Verdict,
    /// Whether the cluster was healthy again after the repair.
    pub has_recovered: bool,
    /// Whether another member was the primary then.
    pub has_new_primary: bool,
    /// The number of acknowledged rows that a member lacked then.
    pub missing: usize,
}

impl Round {
    /// The longest time between two commits, or since the last one.
    pub fn longest_outage(&self) -> Duration {
        let commits = self.history.commits().map(|(_, at)| at);
        let end = self.history.attempts.last().map(|last| last.time.end);
        let times: Vec<Duration> = commits.chain(end).collect();
        let gaps = times.windows(2).map(|pair| pair[1] - pair[0]);
        gaps.max().unwrap_or_default()
    }
}

/// Runs a round. An error is a failure of the harness, such as a fault without effect.
pub fn run(
    cluster: &mut Cluster,
    (fault, target): (HostFault, Target),
    rng: &mut StdRng,
    incidents: &mut Incidents,
) -> Result<Round> {
    let (primary, count) = (cluster.wait_primary(WAIT_TIMEOUT)?, cluster.members.len());
    let members = match target {
        Target::Primary => vec![primary],
        Target::Standby => vec![(primary + rng.random_range(1..count)) % count],
        Target::All => (0..count).collect(),
    };
    let probes = Probes::start(cluster)?;
    wait_commit(cluster, &probes, WAIT_TIMEOUT)?;

    let began = clock();
    if fault.is_partition() {
        let partitions = members.iter().map(|it| (*it, began..Duration::MAX));
        probes.history().partitions.extend(partitions);
    }
    let active = fault.inject(cluster, &members)?;
    let mut findings = Vec::from_iter(hold(cluster, &probes, target, began + HOLD)?);
    let so_far = probes.history().clone();
    let mut states = Vec::new();
    if !findings.is_empty() || !agreement::check(&so_far).is_good() {
        states.push(incidents.save(cluster)?);
    }

    active.into_iter().try_for_each(|it| it.repair(cluster))?;
    for (_, time) in &mut probes.history().partitions {
        time.end = clock();
    }
    let recovered = recover(cluster, &probes);
    let history = probes.history().clone();
    drop(probes);
    let mut missing = 0;
    match &recovered {
        Ok(primary) => missing = count_missing(cluster, *primary, &history)?,
        Err(error) => {
            findings.push(Finding::new("no recovery", [format!("{error:#}")]));
            states.push(incidents.save(cluster)?);
        }
    }
    if missing > 0 {
        findings.push(Finding::new("lost rows", [format!("{missing} rows")]));
    }

    let mut verdict = agreement::check(&history);
    verdict.violations.extend(findings);
    if let Some(last) = verdict.violations.last_mut() {
        last.evidence.extend(states);
    }
    let names = members.iter().map(|it| cluster.members[*it].name.clone());
    Ok(Round {
        members: names.collect(),
        history,
        verdict,
        has_recovered: recovered.is_ok(),
        has_new_primary: recovered.is_ok_and(|new| new != primary),
        missing,
    })
}

/// Lets the fault persist. Returns a finding if healthy members could accept writes, but do not.
fn hold(
    cluster: &mut Cluster,
    probes: &Probes,
    target: Target,
    until: Duration,
) -> Result<Option<Finding>> {
    while clock() < until {
        // Restart a daemon that has exited, as a service manager would.
        cluster.start_all()?;
        std::thread::sleep(Duration::from_secs(1));
    }
    if target == Target::All {
        return Ok(None);
    }
    let error = wait_commit(cluster, probes, COMMIT_TIMEOUT).err();
    let anomaly = "no writes, although a majority has no fault";
    Ok(error.map(|error| Finding::new(anomaly, [format!("{error:#}")])))
}

fn wait_commit(cluster: &mut Cluster, probes: &Probes, timeout: Duration) -> Result<()> {
    let since = clock();
    wait_until("a commit", timeout, || {
        cluster.start_all().map_err(|error| format!("{error:#}"))?;
        match probes.history().commits().last() {
            Some((_, at)) if at > since => Ok(()),
            Some((_, at)) => Err(format!("none for {:.1?}", clock() - at)),
            None => Err("none".to_owned()),
        }
    })
}

/// Waits until the cluster is healthy and commits, and returns the primary.
fn recover(cluster: &mut Cluster, probes: &Probes) -> Result<usize> {
    wait_commit(cluster, probes, WAIT_TIMEOUT)?;
    wait_until("every standby to stream", WAIT_TIMEOUT, || {
        let primary = cluster.start_all();
        let primary = primary.and_then(|()| cluster.wait_replicating(Duration::ZERO));
        primary.map_err(|error| format!("{error:#}"))
    })?;
    cluster.wait_healthy()?;
    cluster.wait_primary(WAIT_TIMEOUT)
}

/// The largest number of acknowledged rows that a member lacks.
fn count_missing(cluster: &Cluster, primary: usize, history: &History) -> Result<usize> {
    cluster.wait_replayed(primary, WAIT_TIMEOUT)?;
    let mut most = 0;
    for member in 0..cluster.members.len() {
        let rows = Probes::rows(cluster, member)?;
        let missing = history.commits().filter(|(row, _)| !rows.contains(row));
        most = most.max(missing.count());
    }
    Ok(most)
}
