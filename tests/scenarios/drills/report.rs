//! `dr report` after a real failover, a restore test and a drill.

use std::fs;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use cluster_tests::{Cluster, WAIT_TIMEOUT, wait_until};
use serde_json::Value;

use crate::drill::Drill as Load;

const HOSTILE_REASON: &str = "<script>alert('audit')</script>";
/// How much older than the writers' last commit the last report of a primary may be on a busy host.
const REPORT_DELAY_MS: u64 = 10_000;

fn json(cluster: &Cluster, arguments: &[&str]) -> Result<Value> {
    let output = cluster.ctl(&[arguments, &["-o", "json"]].concat())?;
    serde_json::from_str(&output).with_context(|| output.clone())
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn number(value: &Value) -> Result<u64> {
    value.as_u64().with_context(|| format!("{value}"))
}

fn now_unix_ms() -> Result<u64> {
    let time = SystemTime::now().duration_since(UNIX_EPOCH)?;
    Ok(u64::try_from(time.as_millis())?)
}

/// Waits until a section of the report has an entry that matches, and returns that.
fn wait_entry(cluster: &Cluster, section: &str, matches: impl Fn(&Value) -> bool) -> Result<Value> {
    wait_until(section, 3 * WAIT_TIMEOUT, || {
        let report = json(cluster, &["dr", "report"]).map_err(|error| format!("{error:#}"))?;
        let found = items(&report[section]).find(|entry| matches(entry));
        found.cloned().ok_or(report[section].to_string())
    })
}

/// Kills the primary's host under load, and compares the report with what the writers saw.
fn check_real_failover(cluster: &mut Cluster) -> Result<()> {
    let load = Load::begin(cluster)?;
    let (old, before) = (load.primary, now_unix_ms()?);
    cluster.members[old].kill_host()?;
    let killed = now_unix_ms()?;
    load.wait_takeover(cluster)?;
    let resumed = now_unix_ms()?;
    cluster.members[old].start()?;
    // This fails if an acknowledged row is missing.
    let (_, gap) = load.end_complete(cluster)?;

    let failover = wait_entry(cluster, "failovers", |entry| {
        entry["at_unix_ms"].as_u64() > Some(before) && entry["rto"]["precision"] == "measured"
    })?;
    let (began, outage) = (
        number(&failover["at_unix_ms"])?,
        number(&failover["rto"]["ms"])?,
    );
    let events = json(cluster, &["events", "--limit", "0"])?;
    let activation = items(&events)
        .find(|event| event["what"] == "activated" && event["at_unix_ms"].as_u64() > Some(began));
    let activated = number(&activation.context("no activation")?["at_unix_ms"])?;
    ensure!(
        activated <= resumed,
        "writes resumed at {resumed}: {failover}"
    );
    ensure!(
        outage >= activated.saturating_sub(killed),
        "the outage lacks the detection: killed at {killed}, activated at {activated}: {failover}"
    );
    ensure!(
        outage <= u64::try_from(gap.as_millis())? + REPORT_DELAY_MS,
        "the writers waited only {gap:?}: {failover}"
    );
    let loss = &failover["rpo"];
    ensure!(
        loss["precision"] == "measured" && loss["ms"] == 0,
        "{failover}"
    );
    ensure!(
        failover["kind"] == "failover" && failover["verdict"] == "met",
        "{failover}"
    );
    Ok(())
}

fn check_drill(cluster: &Cluster) -> Result<()> {
    let arguments = [
        "dr",
        "drill",
        "failover",
        "--yes",
        "--reason",
        HOSTILE_REASON,
    ];
    let record = wait_until("the drill can start", 2 * WAIT_TIMEOUT, || {
        match json(cluster, &arguments) {
            Err(error) if format!("{error:#}").contains("cannot start") => {
                Err(format!("{error:#}"))
            }
            result => Ok(result),
        }
    })??;
    let drill = wait_entry(cluster, "drills", |entry| entry["outcome"] == "passed")?;
    ensure!(
        drill["rto"]["ms"] == record["rto_ms"] && drill["verdict"] == "met",
        "{drill} for {record}"
    );
    let (events, report) = (
        json(cluster, &["events", "--limit", "0"])?,
        json(cluster, &["dr", "report"])?,
    );
    let caused = items(&events).find(|event| {
        let is_by_drill = event["who"]
            .as_str()
            .is_some_and(|who| who.starts_with("drill "));
        is_by_drill && (event["what"] == "revoked" || event["what"] == "released")
    });
    let at = &caused.context("the drill caused no failover")?["at_unix_ms"];
    ensure!(
        items(&report["failovers"]).all(|failover| failover["at_unix_ms"] != *at),
        "the drill counts as a real failover: {report}"
    );

    let status = cluster.ctl(&["dr", "status"])?;
    ensure!(status.contains("failover: passed"), "{status}");
    wait_until("the metrics of the drill", WAIT_TIMEOUT, || {
        let reply = cluster.get(0, "/metrics");
        let text = reply.map_err(|error| format!("{error:#}"))?.body;
        for (name, end) in [
            ("failed", " 0"),
            ("skipped", " 0"),
            ("rpo_seconds", " 0"),
            ("rto_seconds", ""),
            ("last_success_time", ""),
        ] {
            let start = format!("clusterd_drill_{name}{{kind=\"failover\"");
            let mut lines = text.lines();
            if !lines.any(|line| line.starts_with(&start) && line.ends_with(end)) {
                return Err(format!("no {start}…{end}"));
            }
        }
        Ok(())
    })
}

fn check_files(cluster: &Cluster) -> Result<()> {
    let path = |name: &str| cluster.members[0].config_file().with_file_name(name);
    let (html, document) = (path("report.html"), path("report.json"));
    let paths = (html.to_string_lossy(), document.to_string_lossy());
    let printed = json(
        cluster,
        &["dr", "report", "--html", &paths.0, "--json", &paths.1],
    )?;
    let written: Value = serde_json::from_str(&fs::read_to_string(&document)?)?;
    ensure!(written == printed, "{written}\n{printed}");
    ensure!(written["objectives"]["rto_ms"] == 600_000, "{written}");
    let html = fs::read_to_string(&html)?;
    for part in [
        "<td>failover</td><td>completed</td>",
        "<td>restore-test</td><td>passed</td>",
        "<td>failover-drill</td><td>passed</td>",
        "Objective: 10 min",
        "&lt;script&gt;",
    ] {
        ensure!(html.contains(part), "no {part} in {html}");
    }
    ensure!(!html.contains("<script"), "{html}");
    let sections = ["failovers", "drills", "restore_tests"];
    let entries = sections.iter().flat_map(|name| items(&written[*name]));
    let drawn = entries
        .filter(|entry| entry["outcome"] != "skipped")
        .count();
    ensure!(html.matches("class=\"point").count() == 2 * drawn, "{html}");

    let earlier = json(cluster, &["dr", "report", "--until", "2020-01-01"])?;
    let is_empty = sections
        .iter()
        .all(|name| items(&earlier[*name]).count() == 0);
    ensure!(is_empty, "{earlier}");
    Ok(())
}

fn the_report_shows_a_failover_a_restore_test_and_a_drill(cluster: &mut Cluster) -> Result<()> {
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.ctl(&["settings", "set", "--yes", "rto=10min", "rpo=10min"])?;
    check_real_failover(cluster).context("the real failover")?;

    cluster.ctl(&["backup", "create"])?;
    let began = now_unix_ms()?;
    cluster.ctl(&["settings", "set", "--yes", "verify_schedule=* * * * *"])?;
    let test = wait_entry(cluster, "restore_tests", |it| {
        it["outcome"] == "passed" && it["at_unix_ms"].as_u64() > Some(began)
    })?;
    cluster.ctl(&["settings", "set", "--yes", "verify_schedule=off"])?;
    ensure!(test["rto"]["verdict"] == "met", "{test}");

    check_drill(cluster).context("the drill")?;
    check_files(cluster).context("the files")?;
    // With this objective, a new primary is DEGRADED until it has archived a segment.
    cluster.ctl(&["settings", "set", "--yes", "rpo="]).map(drop)
}
step!(the_report_shows_a_failover_a_restore_test_and_a_drill);
