//! The settings storm: random valid and invalid settings changes under write load, mixed with
//! failovers.
//!
//! Invalid changes must be rejected without effect, and values that prevent PostgreSQL from
//! starting keep no member down. At the end, every member must be healthy, have the configured
//! parameters, and no acknowledged row may be missing.

mod changes;

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng};

use crate::{Cluster, ClusterBuilder, WAIT_TIMEOUT, wait_until};

pub use changes::{Change, ExpectedOutcome, draw};

/// The exit code of `clusterctl` for a rejected request.
pub const REFUSED: i32 = 3;
const UNREACHABLE: i32 = 4;
const TIMED_OUT: i32 = 5;

/// The parameters of a run.
#[derive(Clone, Copy, Debug)]
pub struct Storm {
    /// The number of changes.
    pub changes: u32,
    /// How often the primary's host is killed.
    pub failovers: u32,
    /// The number of changes between runs of `restart --pending`.
    pub roll_every: u32,
    /// Selects the changes.
    pub seed: u64,
}

/// The counts of a successful run.
#[derive(Clone, Copy, Debug, Default)]
pub struct Outcome {
    /// Accepted changes.
    pub accepted: u32,
    /// Rejected invalid changes.
    pub refused: u32,
    /// Changes with an unknown outcome, requested while there was no leader.
    pub unknown: u32,
    /// Completed rolling restarts.
    pub rolls: u32,
    /// Parameter changes that were reverted because PostgreSQL could not start.
    pub reverted: u32,
    /// Acknowledged rows.
    pub rows: usize,
}

/// The key that is set to more memory than the machine has.
const OVERSIZED_KEY: &str = "parameters.shared_buffers";

type Rows = BTreeMap<String, String>;

/// Runs a storm and calls `progress` with status lines. An error names the change that failed a
/// check.
pub fn run(name: &str, storm: &Storm, progress: &dyn Fn(&str)) -> Result<Outcome> {
    let mut cluster = ClusterBuilder::new(name).preset("fast").start()?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    let writers = cluster.start_writers(2)?;
    let members: Vec<String> = cluster
        .members
        .iter()
        .map(|member| member.name.clone())
        .collect();
    let mut rng = StdRng::seed_from_u64(storm.seed);
    let mut outcome = Outcome::default();
    let every = storm.changes / (storm.failovers + 1).max(1);
    for number in 1..=storm.changes {
        let change = changes::draw(&mut rng, &members);
        set(&cluster, &change, &mut outcome)
            .with_context(|| format!("change {number}: {change:?}"))?;
        if storm.failovers > 0 && number % every.max(1) == 0 && number < storm.changes {
            fail_over(&mut cluster, &mut rng, &members, &mut outcome)?;
            progress(&format!("{number} changes: {outcome:?}"));
        }
        if number % storm.roll_every.max(1) == 0 {
            rolling_restart(&cluster, &mut outcome)?;
        }
    }
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    rolling_restart(&cluster, &mut outcome)?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    verify_parameters(&cluster, primary)?;
    let history = writers.stop();
    outcome.rows = history.rows.len();
    let missing = cluster.missing(primary, &history)?;
    ensure!(
        missing.is_empty(),
        "acknowledged rows are missing: {missing:?}"
    );
    cluster.finish()?;
    Ok(outcome)
}

/// The current settings by key.
fn current_settings(cluster: &Cluster) -> Result<Rows> {
    let text = cluster.ctl(&["settings", "show", "-o", "tsv"])?;
    let rows = text.lines().skip(1);
    Ok(rows
        .filter_map(|line| line.rsplit_once('\t')?.0.split_once('\t'))
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .collect())
}

/// Removes the oversized value, as an operator would after a member has fallen back.
fn revert_oversized(cluster: &Cluster, outcome: &mut Outcome) -> Result<()> {
    if current_settings(cluster)?
        .values()
        .any(|value| value == "7TB")
    {
        cluster.ctl(&["settings", "set", &format!("{OVERSIZED_KEY}=")])?;
        outcome.reverted += 1;
    }
    Ok(())
}

/// The expected settings after an accepted change.
fn expected_after(before: &Rows, change: &Change) -> Rows {
    let mut rows = before.clone();
    for assignment in &change.assignments {
        let (key, value) = assignment.split_once('=').unwrap_or((assignment, ""));
        let key = match &change.member {
            Some(member) => format!("members.{member}.{key}"),
            None => key.to_owned(),
        };
        // A fixed number of synchronous standbys ends the automatic choice.
        if key == "sync_standbys" {
            rows.remove("auto_sync_standbys");
        }
        match value {
            "" => drop(rows.remove(&key)),
            value => drop(rows.insert(key, value.to_owned())),
        }
    }
    rows
}

/// Submits a change, and returns the exit code and stderr of `clusterctl`.
pub fn submit(cluster: &Cluster, change: &Change) -> Result<(i32, String)> {
    let mut arguments = vec!["settings", "set", "--yes"];
    if let Some(member) = &change.member {
        arguments.extend(["--member", member]);
    }
    arguments.extend(change.assignments.iter().map(String::as_str));
    let output = cluster.ctl_command(&arguments)?.output()?;
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    Ok((output.status.code().unwrap_or(-1), text))
}

fn set(cluster: &Cluster, change: &Change, outcome: &mut Outcome) -> Result<()> {
    let before = current_settings(cluster)?;
    let (code, stderr) = submit(cluster, change)?;
    let now = current_settings(cluster)?;
    let expected = match change.expected {
        ExpectedOutcome::Rejected => before.clone(),
        ExpectedOutcome::Accepted | ExpectedOutcome::Reverted => expected_after(&before, change),
    };
    match (code, change.expected) {
        (0, ExpectedOutcome::Accepted | ExpectedOutcome::Reverted) => outcome.accepted += 1,
        (REFUSED, ExpectedOutcome::Rejected) => outcome.refused += 1,
        (UNREACHABLE | TIMED_OUT, _) => {
            outcome.unknown += 1;
            ensure!(
                now == before || now == expected,
                "the change was partially applied: {now:?}"
            );
            return Ok(());
        }
        _ => bail!("clusterctl exited with {code}: {stderr}"),
    }
    ensure!(now == expected, "{now:?} instead of {expected:?}");
    ensure!(
        change.expected != ExpectedOutcome::Rejected || stderr.contains(": "),
        "rejected without a reason: {stderr}"
    );
    Ok(())
}

/// Kills the primary's host, submits changes during the failover, then restarts the host.
fn fail_over(
    cluster: &mut Cluster,
    rng: &mut StdRng,
    members: &[String],
    outcome: &mut Outcome,
) -> Result<()> {
    let old = cluster.wait_primary(WAIT_TIMEOUT)?;
    cluster.members[old].kill_host()?;
    for _ in 0..rng.random_range(1..4) {
        let change = changes::draw(rng, members);
        let (code, stderr) = submit(cluster, &change)?;
        match code {
            0 if change.expected != ExpectedOutcome::Rejected => outcome.accepted += 1,
            REFUSED if change.expected == ExpectedOutcome::Rejected => outcome.refused += 1,
            UNREACHABLE | TIMED_OUT => outcome.unknown += 1,
            code => bail!("{change:?}, while member {old} was down, exited with {code}: {stderr}"),
        }
    }
    cluster.wait_other_primary(old, WAIT_TIMEOUT)?;
    cluster.members[old].start()?;
    wait_until("the old primary to start", 2 * WAIT_TIMEOUT, || {
        cluster
            .sql(old, "SHOW port")
            .map_err(|error| format!("{error:#}"))
    })?;
    revert_oversized(cluster, outcome)?;
    cluster.wait_replicating(2 * WAIT_TIMEOUT)?;
    Ok(())
}

/// Applies pending restarts. If PostgreSQL cannot start with the oversized value, reverts it.
fn rolling_restart(cluster: &Cluster, outcome: &mut Outcome) -> Result<()> {
    cluster.wait_replicating(2 * WAIT_TIMEOUT)?;
    let arguments = ["restart", "--pending", "--yes", "--timeout", "10min"];
    let output = cluster.ctl_command(&arguments)?.output()?;
    if output.status.success() {
        outcome.rolls += 1;
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    ensure!(
        stderr.contains("could not start with") && stderr.contains("shared_buffers = 7TB"),
        "rolling restart failed: {stderr}"
    );
    revert_oversized(cluster, outcome)?;
    cluster.wait_replicating(2 * WAIT_TIMEOUT).map(drop)
}

/// Checks that every member runs with its configured parameters.
fn verify_parameters(cluster: &Cluster, primary: usize) -> Result<()> {
    let rows = current_settings(cluster)?;
    for (index, member) in cluster.members.iter().enumerate() {
        let role = if index == primary {
            "primary"
        } else {
            "standby"
        };
        for name in changes::VERIFIED_PARAMETERS {
            let keys = [
                format!("members.{}.parameters.{name}", member.name),
                format!("{role}.parameters.{name}"),
                format!("parameters.{name}"),
            ];
            let Some(expected) = keys.iter().find_map(|key| rows.get(key)) else {
                continue;
            };
            let what = format!("{name} = {expected} on {}", member.name);
            // Also accept the value in the parameter's base unit, which `pg_settings` shows.
            let query = format!(
                "SELECT (current_setting('{name}') = '{expected}' OR \
                 (SELECT setting FROM pg_settings WHERE name = '{name}') = '{expected}')::text"
            );
            let limit = Duration::from_secs(20);
            wait_until(&what, limit, || {
                let shown = cluster.sql(index, &format!("SHOW {name}"));
                let shown = shown.map_err(|error| format!("{error:#}"))?.concat();
                let same = cluster.sql(index, &query);
                match same
                    .map_err(|error| format!("{error:#}"))?
                    .concat()
                    .as_str()
                {
                    "true" => Ok(()),
                    _ => Err(shown),
                }
            })?;
        }
    }
    Ok(())
}
