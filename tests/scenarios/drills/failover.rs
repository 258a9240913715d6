//! The failover drill: its faults, its refusals, a daemon that dies during it, and its schedule.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, bail, ensure};
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, wait_until};
use serde_json::Value;

use crate::drill::Drill as Load;

/// Enough for a failover, a rewind and the return of synchronous replication on a busy machine.
const DRILL_TIMEOUT: Duration = Duration::from_secs(180);

fn json(cluster: &Cluster, arguments: &[&str]) -> Result<Value> {
    let output = cluster.ctl(&[arguments, &["-o", "json"]].concat())?;
    serde_json::from_str(&output).with_context(|| output.clone())
}

/// Starts a failover drill as soon as the cluster allows it, and returns what `clusterctl` prints.
fn start(cluster: &Cluster, options: &[&str]) -> Result<Value> {
    let arguments = [&["dr", "drill", "failover", "--yes"], options].concat();
    wait_until("the drill can start", WAIT_TIMEOUT, || {
        match json(cluster, &arguments) {
            Err(error) if format!("{error:#}").contains("cannot start") => {
                Err(format!("{error:#}"))
            }
            result => Ok(result),
        }
    })?
}

fn drills(cluster: &Cluster) -> Result<Vec<Value>> {
    let list = json(cluster, &["dr", "drill", "list"])?;
    list.as_array().cloned().context("a list of drills")
}

/// Waits until there are `count` drills and the last one has ended, and returns that one.
fn wait_ended(cluster: &Cluster, count: usize) -> Result<Value> {
    wait_until("the drill ends", DRILL_TIMEOUT, || {
        let all = drills(cluster).map_err(|error| format!("{error:#}"))?;
        match all.get(count - 1) {
            Some(drill) if drill["outcome"] != "running" => Ok(drill.clone()),
            _ => Err(format!("{all:?}")),
        }
    })
}

fn wait_refusal(cluster: &Cluster, cause: &str) -> Result<()> {
    wait_until(cause, WAIT_TIMEOUT, || {
        match cluster.ctl(&["dr", "drill", "failover", "--dry-run"]) {
            Err(error) if format!("{error:#}").contains(cause) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
}

fn unix_seconds() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.map_or(0, |since| since.as_secs())
}

fn every_fault_is_survived_without_a_lost_row(cluster: &mut Cluster) -> Result<()> {
    let load = Load::begin(cluster)?;
    let relations = "SELECT count(*) FROM pg_class";
    let before = cluster.sql(load.primary, relations)?;
    for fault in ["stop-renewals", "kill-postgres", "drop-replication"] {
        let options = ["--fault", fault, "--reason", "audit", "--timeout", "3min"];
        let drill = start(cluster, &options).context(fault)?;
        ensure!(
            drill["outcome"] == "passed"
                && drill["fault"] == fault
                && drill["reason"] == "audit"
                && drill["rto_ms"].as_u64() > Some(0)
                && drill["rpo_ms"] == 0,
            "{drill}"
        );
        if fault != "drop-replication" {
            ensure!(drill["caused_epoch"].is_u64(), "no new epoch: {drill}");
            let history = cluster.ctl(&["history", "--verbose"])?;
            let mark = format!("[drill {}] selected as primary", drill["id"]);
            ensure!(history.contains(&mark), "no `{mark}` in {history}");
        }
    }
    load.end_complete(cluster).context("compare the rows")?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    ensure!(
        cluster.sql(primary, relations)? == before,
        "a table was left"
    );
    let listed = cluster.read(primary, "/drills")?.json();
    ensure!(listed == Value::from(drills(cluster)?), "{listed}");
    Ok(())
}
step!(every_fault_is_survived_without_a_lost_row);

#[test]
fn a_drill_is_refused_or_ended_when_the_cluster_is_in_trouble() -> Result<()> {
    let mut cluster = ClusterBuilder::new("drill-trouble").mode("sync").start()?;
    let load = Load::begin(&cluster)?;

    let standby = (load.primary + 1) % 3;
    cluster.members[standby].kill_daemon()?;
    wait_refusal(&cluster, "doctor is not clean")?;
    let body = r#"{"kind": "failover"}"#;
    let reply = cluster.send(load.primary, "POST", "/drills", body)?;
    ensure!(reply.status == 412, "{reply:?}");
    let misspelled = r#"{"kind": "failover", "dryrun": true}"#;
    let reply = cluster.send(load.primary, "POST", "/drills", misspelled)?;
    ensure!(reply.status == 400, "{reply:?}");
    cluster.members[standby].start()?;
    let planned = start(&cluster, &["--dry-run"]).context("dry run")?;
    ensure!(planned["outcome"] == "planned", "{planned}");
    if let Ok(output) = cluster.ctl(&["dr", "drill", "failover"]) {
        bail!("the drill started without confirmation: {output}");
    }
    ensure!(drills(&cluster)?.is_empty(), "a drill was recorded");

    let options = ["--fault", "drop-replication", "--no-wait"];
    let started = start(&cluster, &options).context("start the first drill")?;
    let mut members = cluster.members.iter();
    let runner = members.position(|member| started["member"] == member.name.as_str());
    let runner = runner.context("the runner is a member")?;
    let log = cluster.members[runner].log();
    let injections = || {
        let text = std::fs::read_to_string(&log).unwrap_or_default();
        text.matches("a drill injects a fault").count()
    };
    wait_until("the fault is injected", WAIT_TIMEOUT, || {
        match injections() {
            0 => Err("nothing is logged".to_owned()),
            _ => Ok(()),
        }
    })?;
    cluster.members[runner].kill_daemon()?;
    cluster.members[runner].start()?;
    let ended = wait_ended(&cluster, 1).context("after the daemon was killed")?;
    ensure!(
        ended["outcome"] == "failed" && ended["rto_ms"].is_null() && ended["rpo_ms"].is_null(),
        "{ended}"
    );
    start(&cluster, &["--dry-run"]).context("the fault is gone and doctor is clean")?;
    ensure!(injections() == 1, "the fault was injected again");

    start(&cluster, &options).context("start the second drill")?;
    let cancelled = json(&cluster, &["cancel", "drill"])?;
    let detail = cancelled["detail"].as_str().unwrap_or_default();
    ensure!(
        cancelled["outcome"] == "failed" && detail.starts_with("cancelled by"),
        "{cancelled}"
    );
    start(&cluster, &["--dry-run"]).context("doctor is clean after the cancellation")?;
    load.end_complete(&cluster).context("compare the rows")?;

    cluster.ctl(&["settings", "set", "--yes", "mode=async"])?;
    wait_refusal(&cluster, "--accept-data-loss")?;
    start(&cluster, &["--dry-run", "--accept-data-loss"]).context("accept data loss")?;
    cluster.finish_with(&["drill-failed"])
}

#[test]
fn a_scheduled_drill_starts_only_inside_the_window() -> Result<()> {
    let cluster = ClusterBuilder::new("drill-window").mode("sync").start()?;
    let far_hour = (unix_seconds() / 3600 + 12) % 24;
    let closed = format!("drill_window=daily {far_hour:02}:00");
    let schedule = "failover_drill_schedule=every 1min";
    cluster.ctl(&["settings", "set", "--yes", &closed, schedule])?;
    let due = (unix_seconds() / 60 + 1) * 60;
    start(&cluster, &["--dry-run"]).context("the cluster is ready")?;
    let ready = unix_seconds();
    wait_until("a drill is overdue", 2 * WAIT_TIMEOUT, || {
        let now = unix_seconds();
        (now >= due.max(ready) + 3)
            .then_some(())
            .ok_or(now.to_string())
    })?;
    let early = drills(&cluster)?;
    ensure!(early.is_empty(), "outside the window: {early:?}");

    let opened = unix_seconds() / 60 - 10;
    let window = format!(
        "drill_window=daily {:02}:{:02}",
        opened / 60 % 24,
        opened % 60
    );
    cluster.ctl(&["settings", "set", "--yes", &window])?;
    wait_until("the drill starts", WAIT_TIMEOUT, || {
        match drills(&cluster) {
            Ok(all) if !all.is_empty() => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })?;
    cluster.ctl(&["settings", "set", "--yes", "failover_drill_schedule=off"])?;
    let drill = wait_ended(&cluster, 1)?;
    ensure!(
        drill["outcome"] == "passed"
            && drill["is_scheduled"] == true
            && drill["fault"] == "stop-renewals",
        "{drill}"
    );
    cluster.finish()
}
