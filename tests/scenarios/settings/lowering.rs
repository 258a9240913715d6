//! Lowering `max_connections` on an existing cluster: the primary records the value during an
//! in-place restart, then the standbys follow.

use anyhow::{Context, Result, ensure};
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, wait_until};
use serde_json::Value;

use crate::drill::{Drill, LONGEST_OUTAGE};

/// A rolling restart waits for restarted standbys to become synchronous again.
const ROLL_PATIENCE: &str = "5min";
const WANTED: &str = "60";

fn shown(cluster: &Cluster, member: usize) -> Result<String, String> {
    let rows = cluster.sql(member, "SHOW max_connections");
    Ok(rows.map_err(|error| format!("{error:#}"))?.concat())
}

/// Waits until every member reports the old and the new value.
fn wait_pending(cluster: &Cluster) -> Result<()> {
    for member in 0..cluster.members.len() {
        wait_until("a restart is pending", WAIT_TIMEOUT, || {
            let answer = cluster.read(member, "/patroni");
            let answer = answer.map_err(|error| format!("{error:#}"))?.json();
            let values = &answer["pending_restart_reason"]["max_connections"];
            match (&values["old_value"], &values["new_value"]) {
                (Value::String(old), Value::String(new)) if old == "100" && new == WANTED => Ok(()),
                _ => Err(answer.to_string()),
            }
        })?;
    }
    Ok(())
}

fn incarnations(cluster: &Cluster) -> Result<Vec<String>> {
    let status: Value = serde_json::from_str(&cluster.ctl(&["status", "-o", "json"])?)?;
    let members = status["members"].as_array().context("members")?;
    Ok(members
        .iter()
        .map(|it| it["incarnation"].to_string())
        .collect())
}

fn a_lower_value_reaches_every_member_while_clients_write(cluster: &mut Cluster) -> Result<()> {
    let drill = Drill::begin_confirmed(cluster, 1, 2)?;
    let (primary, before) = (drill.primary, incarnations(cluster)?);
    let lower = format!("parameters.max_connections={WANTED}");
    cluster.ctl(&["settings", "set", &lower])?;
    wait_pending(cluster)?;
    let would = cluster.ctl(&["restart", "--pending", "--dry-run"])?;
    ensure!(would.contains("max_connections 100 -> 60"), "{would}");
    let output = cluster.ctl(&["restart", "--pending", "--yes", "--timeout", ROLL_PATIENCE])?;
    for member in 0..3 {
        ensure!(shown(cluster, member).as_deref() == Ok(WANTED), "{output}");
    }
    ensure!(
        cluster.wait_replicating(WAIT_TIMEOUT)? == primary,
        "in place: {output}"
    );
    ensure!(
        incarnations(cluster)? == before,
        "a member was cloned or rewound"
    );
    let history = cluster.ctl(&["history", "-o", "json"])?;
    ensure!(
        history.contains("lowers max_connections 100 -> 60"),
        "{history}"
    );
    let again = cluster.ctl(&["restart", "--pending", "--yes"])?;
    ensure!(again.contains("no member has a pending restart"), "{again}");
    let (_, outage) = drill.end_complete(cluster)?;
    println!("longest outage {outage:?}");
    ensure!(outage < LONGEST_OUTAGE, "{outage:?}");
    Ok(())
}
step!(a_lower_value_reaches_every_member_while_clients_write);

/// The daemon dies while the primary starts with the values, and its successor knows nothing about it. There
/// is a primary again, nothing is lost, and a second request completes.
#[test]
fn a_daemon_that_dies_while_values_are_recorded_leaves_a_healthy_cluster() -> Result<()> {
    let mut cluster = ClusterBuilder::new("lowering-killed")
        .mode("sync")
        .start()?;
    let drill = Drill::begin_confirmed(&cluster, 1, 2)?;
    let primary = drill.primary;
    let lower = format!("parameters.max_connections={WANTED}");
    cluster.ctl(&["settings", "set", &lower])?;
    wait_pending(&cluster)?;
    let before = incarnations(&cluster)?;
    let mut roll = cluster.ctl_command(&["restart", "--pending", "--yes", "--no-wait"])?;
    roll.output()?;
    let log = cluster.members[primary].log();
    let has_begun = || std::fs::read_to_string(&log).is_ok_and(|it| it.contains("start-primary"));
    let begin = std::time::Instant::now();
    while !has_begun() {
        ensure!(begin.elapsed() < WAIT_TIMEOUT, "it never ran");
        std::thread::yield_now();
    }
    cluster.members[primary].kill_daemon()?;
    let logged_before_restart = std::fs::read(&log)?.len();
    cluster.members[primary].start()?;
    let successor = cluster.wait_replicating(WAIT_TIMEOUT)?;
    // The start writes WAL that no standby has received yet. If the daemon died after that and a
    // standby was promoted, the old primary has diverged and needs a rewind, but never a clone.
    let after = incarnations(&cluster)?;
    for member in (0..3).filter(|member| *member != primary || successor == primary) {
        ensure!(
            after[member] == before[member],
            "member {member} was cloned or rewound"
        );
    }
    let logged = std::fs::read(&log)?;
    ensure!(
        !String::from_utf8_lossy(&logged[logged_before_restart..]).contains("action=clone"),
        "the old primary was cloned"
    );
    wait_until("every member has the lower value", 4 * WAIT_TIMEOUT, || {
        let all: Result<Vec<String>, String> = (0..3).map(|it| shown(&cluster, it)).collect();
        match all? {
            all if all.iter().all(|it| it == WANTED) => Ok(()),
            all => {
                // This is refused while the first request is in progress.
                let _ = cluster.ctl(&["restart", "--pending", "--yes", "--timeout", "1min"]);
                Err(format!("{all:?}"))
            }
        }
    })?;
    drill.end_complete(&cluster)?;
    cluster.finish()
}
