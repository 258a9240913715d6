//! One round: chooses a fault, injects it, heals it and waits for writes to resume.

use std::time::Duration;

use anyhow::Result;
use cluster_tests::clients::writer::clock;
use cluster_tests::{Baseline, Cluster, wait_until};
use rand::rngs::StdRng;
use rand::{Rng, RngExt as _};
use serde_json::Value;

use super::fault::Target;
use super::{Fault, FaultQueue, Injection, begin, disks, heal_all, partition, verify};
use crate::checker::Mode;
use crate::workload::Workloads;

/// Writes must resume within this time during a single failure, without operator action.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(40);
/// Writes must resume within this time after all faults are healed.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

/// The parameters shared by all rounds.
pub struct Round<'a> {
    /// The cluster's durability mode.
    pub mode: Mode,
    /// The number of standbys that must acknowledge a commit.
    pub k: u32,
    /// The running workloads.
    pub workload: &'a Workloads,
    /// The control system that replaces Matriarch, if any.
    pub control: Option<Baseline>,
}

/// The random choices of one round.
struct Plan {
    fault: Fault,
    /// A fault that overlaps with the first.
    second: Option<Fault>,
    role: Role,
    other: usize,
    is_held: bool,
    delay: Duration,
    duration: Duration,
    cooldown: Duration,
}

/// The role to target, if the fault applies to it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Primary,
    /// The Raft leader.
    Leader,
    Any,
}

/// The members' roles at the start of the round.
struct Roles {
    primary: Option<usize>,
    leader: Option<usize>,
}

impl Plan {
    /// Always draws the values in the same order, so that a seed reproduces the run.
    fn new(queue: &mut FaultQueue, members: usize, rng: &mut StdRng) -> Self {
        let fault = queue.draw(rng);
        let role = match pick(rng, 10) {
            0..5 => Role::Primary,
            5..7 => Role::Leader,
            _ => Role::Any,
        };
        let other = pick(rng, members);
        let is_held = rng.random_bool(0.5);
        let is_double = rng.random_bool(0.4);
        let is_single = is_held || !is_double || !fault.is_single_failure() || fault.is_exclusive();
        Self {
            fault,
            role,
            other,
            is_held: is_held && fault.is_single_failure(),
            delay: Duration::from_millis(rng.random_range(0..3000)),
            duration: Duration::from_millis(rng.random_range(200..9000)),
            cooldown: Duration::from_millis(rng.random_range(500..4000)),
            second: if is_single {
                None
            } else {
                queue.draw_concurrent(fault, rng)
            },
        }
    }
}

impl Roles {
    fn of(cluster: &Cluster, control: Option<Baseline>) -> Self {
        Self {
            primary: cluster.primaries().first().copied(),
            leader: match control {
                None => leader(cluster),
                Some(_) => None,
            },
        }
    }

    /// Returns the member with `role`, or the next member that the fault applies to.
    fn target(&self, cluster: &Cluster, fault: Fault, role: Role, other: usize) -> usize {
        let count = cluster.members.len();
        let preferred = match role {
            Role::Primary => self.primary,
            Role::Leader => self.leader,
            Role::Any => None,
        };
        let is_possible = |index: &usize| match fault.target() {
            Target::Any => true,
            Target::Database => !cluster.members[*index].is_witness,
            Target::Primary => Some(*index) == self.primary,
            Target::Standby => Some(*index) != self.primary && !cluster.members[*index].is_witness,
        };
        let first = preferred.unwrap_or(other);
        let mut all = (0..count).map(|step| (first + step) % count);
        all.find(is_possible).unwrap_or(first)
    }
}

/// Returns the Raft leader according to `clusterctl status`.
pub fn leader(cluster: &Cluster) -> Option<usize> {
    let status = cluster.ctl(&["status", "-o", "json"]).unwrap_or_default();
    let status: Value = serde_json::from_str(&status).unwrap_or_default();
    let name = status["raft_leader"].as_str();
    let is_leader = |member: &cluster_tests::Member| Some(member.name.as_str()) == name;
    cluster.members.iter().position(is_leader)
}

/// Runs one round. Returns the injected faults and any violations observed.
pub fn run_round(
    cluster: &mut Cluster,
    round: &Round,
    queue: &mut FaultQueue,
    rng: &mut StdRng,
) -> Result<(Vec<Injection>, Vec<String>)> {
    let plan = Plan::new(queue, cluster.members.len(), rng);
    let mut violations = Vec::new();
    // A daemon exits when its guard dies. Restart it, as a service manager would.
    cluster.start_all()?;
    // Control systems do not guarantee availability during a single failure.
    let is_held = plan.is_held && round.control.is_none();
    let must_be_stable = is_held || plan.fault.is_exclusive() && round.control.is_none();
    if must_be_stable && let Err(error) = wait_stable(cluster, round) {
        violations.push(format!(
            "the cluster did not become healthy before the fault: {error:#}"
        ));
    }
    let roles = Roles::of(cluster, round.control);
    // The known weaknesses of the control systems involve their primary.
    let role = match round.control {
        Some(_) => Role::Primary,
        None => plan.role,
    };
    let mut injections = Vec::new();
    for (fault, role) in [(Some(plan.fault), role), (plan.second, Role::Any)] {
        let Some(fault) = fault else { continue };
        let target = roles.target(cluster, fault, role, plan.other);
        let at = clock();
        let begun = begin(fault, cluster, target, plan.delay);
        let injection = Injection {
            at,
            fault,
            member: cluster.members[target].name.clone(),
            was_primary: roles.primary == Some(target),
            was_leader: roles.leader == Some(target),
            was_held: is_held,
            was_second: !injections.is_empty(),
            missed: begun.err().map(|error| format!("{error:#}")),
            lasted: Duration::ZERO,
        };
        injections.push((target, injection));
    }
    let duration = plan.duration + round.control.map_or(Duration::ZERO, Baseline::lease);
    match injections.first() {
        Some((target, injection)) if injection.fault == Fault::Flap => {
            partition::flap(cluster, *target, duration)?;
        }
        Some((target, injection))
            if injection.fault == Fault::SlowDisk && injection.took_effect() =>
        {
            disks::slow_down(&cluster.members[*target], duration)?;
        }
        _ => std::thread::sleep(duration),
    }
    if is_held && let Err(error) = wait_rows(round.workload, clock(), FAILOVER_TIMEOUT) {
        violations.push(format!(
            "writes did not resume during a single failure: {error:#}"
        ));
        violations.push(cluster.status().unwrap_or_default());
    }
    for (target, injection) in &mut injections {
        if injection.took_effect()
            && let Err(error) = verify(injection.fault, cluster, *target)
        {
            injection.missed = Some(format!("{error:#}"));
        }
    }
    heal_all(cluster)?;
    let healed = clock();
    let mut injections: Vec<Injection> = injections
        .into_iter()
        .map(|(_, injection)| injection)
        .collect();
    for injection in &mut injections {
        injection.lasted = healed - injection.at;
        if !injection.took_effect() {
            queue.requeue(injection.fault);
        }
    }
    std::thread::sleep(plan.cooldown);
    if let Err(error) = wait_repaired(cluster, round.workload, healed) {
        let faults: Vec<String> = injections.iter().map(Injection::to_string).collect();
        violations.push(format!("{}: {error:#}", faults.join(", ")));
        violations.push(cluster.status().unwrap_or_default());
    }
    Ok((injections, violations))
}

fn wait_repaired(cluster: &mut Cluster, workload: &Workloads, healed: Duration) -> Result<()> {
    // A daemon whose guard was killed may have exited since the faults were healed.
    wait_until("writes to resume after healing", RECOVERY_TIMEOUT, || {
        cluster.start_all().map_err(|error| format!("{error:#}"))?;
        match workload.newest_after(healed) {
            Some(_) => Ok(()),
            None => Err(cluster.describe()),
        }
    })
}

/// Waits until all members are streaming and, unless the mode is `async`, the synchronous quorum is
/// stable and satisfied.
fn wait_stable(cluster: &Cluster, round: &Round) -> Result<()> {
    if round.mode == Mode::Async {
        return cluster.wait_healthy(RECOVERY_TIMEOUT).map(drop);
    }
    cluster
        .wait_stable_quorum(round.k, 1, RECOVERY_TIMEOUT)
        .map(drop)
}

fn wait_rows(workload: &Workloads, since: Duration, limit: Duration) -> Result<()> {
    wait_until(
        "writes to resume during the fault",
        limit,
        || match workload.newest_after(since) {
            Some(_) => Ok(()),
            None => Err(format!("{} rows, none of them new", workload.count())),
        },
    )
}

fn pick(rng: &mut impl Rng, count: usize) -> usize {
    rng.random_range(0..count)
}
