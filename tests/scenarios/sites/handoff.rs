//! A handoff after the loss of the active site, with the commands that the guide gives.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::thread;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, bail, ensure};
use cluster_tests::clients::writer::clock;
use cluster_tests::cluster::host::Host;
use cluster_tests::cluster::member::{is_stopped, signal};
use cluster_tests::{Cluster, ClusterBuilder, Sites, WAIT_TIMEOUT, orphans, wait_until};
use nix::sys::signal::Signal;
use serde_json::Value;
use tempfile::TempDir;

const GUIDE: &str = include_str!("../../../docs/guides/sites.md");

/// Records its arguments, and fails the first time.
const HOOK: &str = r#"#!/bin/sh
cd "$(dirname "$0")" || exit 1
echo "$1 $2" >> calls
[ "$(wc -l < calls)" -gt 1 ]
"#;

/// The exit codes of `clusterctl`.
pub(super) const REFUSED: i32 = 3;
const TIMED_OUT: i32 = 5;
pub(super) const FAILED: i32 = 7;

/// The arguments of the guide's example of a subcommand.
fn documented(subcommand: &str) -> Result<Vec<&'static str>> {
    let prefix = format!("handoff {subcommand}");
    let mut commands = GUIDE
        .lines()
        .filter_map(|line| line.strip_prefix("    $ clusterctl "));
    let command = commands.find(|command| command.starts_with(&prefix));
    let command = command.with_context(|| format!("the guide has no `{prefix}`"))?;
    let mut arguments = Vec::new();
    for (index, part) in command.split('"').enumerate() {
        match index % 2 {
            0 => arguments.extend(part.split_whitespace()),
            _ => arguments.push(part),
        }
    }
    arguments.push("--yes");
    Ok(arguments)
}

fn run_documented(site: &Cluster, subcommand: &str) -> Result<String> {
    let mut arguments = documented(subcommand)?;
    if subcommand != "status" {
        arguments.extend(["--timeout", "60s"]);
    }
    site.ctl(&arguments).context(subcommand.to_owned())
}

/// Runs `clusterctl`, and requires this exit code and these words in the error.
pub(super) fn fails(site: &Cluster, arguments: &[&str], code: i32, words: &str) -> Result<()> {
    let output = orphans::output(&mut site.ctl_command(arguments)?)?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.code() == Some(code) && error.contains(words),
        "{arguments:?}: {}: {error}",
        output.status
    );
    Ok(())
}

fn json(site: &Cluster, arguments: &[&str]) -> Result<Value> {
    let output = site.ctl(&[arguments, &["-o", "json"]].concat())?;
    Ok(serde_json::from_str(&output)?)
}

pub(super) fn report(site: &Cluster) -> Result<Value> {
    json(site, &documented("report-timestamp")?).context("report-timestamp")
}

fn status(site: &Cluster) -> Result<Value> {
    json(site, &documented("status")?)
}

pub(super) fn wait_rows(site: &Cluster, member: usize, table: &str, at_least: u32) -> Result<()> {
    let query = format!("SELECT count(*) >= {at_least} FROM {table}");
    wait_until(&query, WAIT_TIMEOUT, || match site.sql(member, &query) {
        Ok(rows) if rows == ["t"] => Ok(()),
        other => Err(format!("{other:?}")),
    })
}

pub(super) fn one_member(name: &str) -> ClusterBuilder {
    ClusterBuilder::new(name).members(1, 0)
}

/// Writes a script into a new directory. Returns that, and the table that configures the hook.
pub(super) fn install_hook(name: &str, script: &str) -> Result<(TempDir, String)> {
    let directory = tempfile::tempdir()?;
    fs::set_permissions(directory.path(), fs::Permissions::from_mode(0o777))?;
    let hook = directory.path().join("hook");
    fs::write(&hook, script)?;
    fs::set_permissions(&hook, fs::Permissions::from_mode(0o755))?;
    let table = format!("[callbacks.{name}]\ncommand = [\"{}\"]\n", hook.display());
    Ok((directory, table))
}

/// Stops the process that reads the archive for a report, if one runs on this host.
fn suspend_archive_reader(host: &Host) -> Option<i32> {
    let is_reader = |pid: i32| {
        let arguments = fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        arguments.split('\0').any(|word| word == "replayable")
    };
    let mut pids = host.processes().into_iter().map(|(pid, _)| pid);
    let pid = pids.find(|pid| is_reader(*pid))?;
    signal(pid, Signal::SIGSTOP).ok()?;
    let stopped = wait_until("the reader to stop", WAIT_TIMEOUT, || {
        is_stopped(pid).then_some(()).ok_or_else(String::new)
    });
    // A process that has exited has no arguments.
    (stopped.is_ok() && is_reader(pid)).then_some(pid)
}

/// Kills the daemon of a warm site while it reads the archive for a report, and restarts it.
fn kill_during_confirmation(site: &mut Cluster) -> Result<()> {
    for _ in 0..20 {
        let mut command = site.ctl_command(&documented("report-timestamp")?)?;
        let client = thread::spawn(move || orphans::output(&mut command));
        let reader = wait_until("the report to begin or end", 2 * WAIT_TIMEOUT, || {
            let reader = suspend_archive_reader(&site.members[0].host);
            let is_over = reader.is_some() || client.is_finished();
            is_over.then_some(reader).ok_or_else(String::new)
        })?;
        let Some(reader) = reader else {
            continue;
        };
        site.members[0].kill_daemon()?;
        // It may have been killed with the daemon.
        let _ = signal(reader, Signal::SIGKILL);
        let output = client.join().ok().context("the thread panicked")??;
        let error = String::from_utf8_lossy(&output.stderr);
        ensure!(
            !output.status.success() && !error.contains("may or may not"),
            "{}: {error}",
            output.status
        );
        return site.members[0].start();
    }
    bail!("every report ended before it could be interrupted")
}

fn wait_archive_is_read(site: &Cluster) -> Result<()> {
    wait_until("the warm site to read the archive", WAIT_TIMEOUT, || {
        let shown = report(site).map_err(|error| format!("{error:#}"))?;
        let is_reading = shown["archive"]["state"] == "replayable";
        is_reading.then_some(()).ok_or(shown.to_string())
    })
}

#[test]
fn every_commit_up_to_the_reported_time_survives_the_seven_steps() -> Result<()> {
    let (directory, table) = install_hook("on_handoff", HOOK)?;
    let second = one_member("handoff-second").repository().config(&table);
    let mut sites = Sites::start(one_member("handoff-first"), second)?;
    let schedule = "backup_schedule=daily 03:00";
    sites.first.ctl(&["settings", "set", schedule, "--yes"])?;
    sites.pair(&[]).context("pair the sites")?;
    let Sites { first, second } = &mut sites;
    let writers = first.start_writers(2)?;
    wait_rows(second, 0, "written", 300)?;
    wait_until("a warning of the live source", WAIT_TIMEOUT, || {
        let warned = fails(
            second,
            &["handoff", "database", "--dry-run"],
            0,
            "live primary",
        );
        warned.map_err(|error| format!("{error:#}"))
    })?;

    first.members[0].kill_host()?;
    let history = writers.stop();
    let too_recent = ["handoff", "database", "--oldest-acceptable", "now", "--yes"];
    fails(second, &too_recent, REFUSED, "is older than")?;
    fails(second, &documented("promote")?, REFUSED, "not resolved")?;
    let unchanged = status(second)?;
    ensure!(unchanged["id"].is_null(), "{unchanged}");

    let report = report(second)?;
    ensure!(report["estimated_loss"]["bytes"].is_u64(), "{report}");
    let reported = report["surviving"]["last_commit_unix_ms"].as_u64();
    let reported = Duration::from_millis(reported.context("the time is unknown")?);
    let token = report["token"].as_str().context("no token")?;
    let mut reset = documented("reset-state")?;
    reset[2] = token;
    reset.extend(["--timeout", "60s"]);
    second.ctl(&reset).context("reset-state")?;
    run_documented(second, "promote")?;
    second.sql(0, "CREATE TABLE after_handoff ()")?;

    let clock_start = SystemTime::now().duration_since(UNIX_EPOCH)? - clock();
    let promised = reported.saturating_sub(clock_start);
    let rows = history.rows.iter();
    let count = rows.filter(|row| row.acknowledged <= promised).count();
    ensure!(count >= 250, "only {count} rows were promised: {report}");
    let mut lost = second.missing(0, &history)?;
    lost.retain(|row| row.acknowledged <= promised);
    ensure!(lost.is_empty(), "lost before the reported time: {lost:?}");

    run_documented(second, "deprovision")?;
    run_documented(second, "reprovision")?;
    fails(second, &documented("migrate")?, FAILED, "on_handoff failed")?;
    run_documented(second, "migrate")?;
    let calls = fs::read_to_string(directory.path().join("calls"))?;
    ensure!(calls == "on_handoff primary\n".repeat(2), "{calls}");
    let settings = second.read(0, "/config")?.json().to_string();
    ensure!(settings.contains("daily 03:00"), "{settings}");

    let shown = run_documented(second, "protect")?;
    ensure!(shown.contains("passed a test restore"), "{shown}");
    for shown in [shown, second.status()?] {
        ensure!(!shown.contains("unprotected"), "{shown}");
    }
    sites.finish_with(&["site-unreachable"])
}

#[test]
fn the_loss_of_a_participant_restarts_the_handoff() -> Result<()> {
    let second = ClusterBuilder::new("restart-second");
    let mut sites = Sites::start(one_member("restart-first"), second)?;
    let Sites { first, second } = &mut sites;
    first.sql(0, "CREATE TABLE t AS SELECT 1 AS n")?;
    for member in 0..3 {
        wait_rows(second, member, "t", 1)?;
    }
    let lost = Sites::wait_standby_leader(second, WAIT_TIMEOUT)?;
    first.members[0].kill_host()?;

    let mut file = tempfile::NamedTempFile::new()?;
    serde_json::to_writer(&mut file, &report(second)?)?;
    let path = file.path().display().to_string();
    let reset = ["handoff", "reset-state", "--report", &path, "--yes"];
    let reset = second.ctl(&[&reset[..], &["--timeout", "60s"]].concat());
    reset.context("reset-state")?;
    second.members[lost].kill_host()?;

    let others: Vec<usize> = (0..3).filter(|member| *member != lost).collect();
    wait_until("the handoff to restart", WAIT_TIMEOUT, || {
        let reply = second.read(others[0], "/handoff");
        let shown = reply.map_err(|error| format!("{error:#}"))?.json();
        let steps = &shown["steps"];
        let has_restarted = steps[0]["state"] == "pending" && steps[2]["state"] == "failed";
        has_restarted.then_some(()).ok_or(shown.to_string())
    })?;
    fails(second, &documented("promote")?, REFUSED, "restarted from")?;
    let all = documented("report-timestamp")?;
    fails(second, &all, REFUSED, "is unreachable")?;
    let misspelled = second.send(
        others[0],
        "POST",
        "/handoff/database",
        r#"{"oldest":"now"}"#,
    )?;
    ensure!(misspelled.status == 400, "{}", misspelled.status);

    let names = others.iter().map(|at| second.members[*at].name.as_str());
    let names = names.collect::<Vec<_>>().join(",");
    let again = ["handoff", "database", "--members", &names, "--yes"];
    let again = second.ctl(&[&again[..], &["--timeout", "60s"]].concat());
    again.context("the second attempt")?;
    let primary = second.wait_primary(WAIT_TIMEOUT)?;
    second.sql(primary, "INSERT INTO t VALUES (2)")?;

    second.members[lost].start()?;
    let finish = [documented("finish")?, vec!["--timeout", "60s"]].concat();
    fails(second, &finish, FAILED, "backup enable")?;
    wait_rows(second, lost, "t", 2)?;
    let shown = status(second)?;
    ensure!(
        shown["is_unprotected"] == true && shown["next_command"] == "clusterctl handoff protect",
        "{shown}"
    );
    sites.finish_with(&["site-unprotected"])
}

#[test]
fn a_warm_site_replays_the_archive_before_its_promotion() -> Result<()> {
    let first = one_member("warm-first").repository();
    let mut sites = Sites::make(first, one_member("warm-second"))?;
    sites.cut_link()?;
    let Sites { first, second } = &mut sites;
    let config = second.members[0].config_file();
    let table = format!(
        "\n[standby_cluster]\nrepository = \"{}\"\n",
        first.repository().display()
    );
    fs::write(&config, fs::read_to_string(&config)? + &table)?;
    first.start_all()?;
    first.wait_replicating(WAIT_TIMEOUT)?;
    first.sql(0, "CREATE TABLE t AS SELECT 1 AS n")?;
    first.ctl(&["backup", "create"])?;
    second.start_all()?;
    first.sql(0, "INSERT INTO t VALUES (2)")?;
    first.wait_archived()?;
    wait_rows(second, 0, "t", 2).context("start the warm site")?;
    wait_archive_is_read(second)?;
    kill_during_confirmation(second).context("step 1")?;
    wait_archive_is_read(second)?;
    let unchanged = status(second)?;
    ensure!(unchanged["id"].is_null(), "{unchanged}");

    second.sql(0, "SELECT pg_wal_replay_pause()")?;
    first.sql(0, "INSERT INTO t VALUES (3)")?;
    first.wait_archived()?;
    let before_last = SystemTime::now().duration_since(UNIX_EPOCH)?;
    first.sql(0, "INSERT INTO t VALUES (4)")?;
    first.wait_archived()?;
    first.members[0].kill_host()?;

    let shown = report(second)?;
    let time = |wal: &Value| wal["last_commit_unix_ms"].as_u64().map(u128::from);
    let limit = Some(before_last.as_millis());
    ensure!(
        shown["surviving"] == shown["archive"]["wal"]
            && time(&shown["surviving"]) >= limit
            && time(&shown["members"][0]["replayed"]) < limit
            && shown["estimated_loss"].is_null(),
        "{shown}"
    );

    first.close_repository()?;
    let unreadable = documented("report-timestamp")?;
    fails(second, &unreadable, FAILED, "archive is not counted")?;
    first.open_repository()?;

    // The promotion waits for the archive, and then needs neither the client nor the same daemon.
    let database = [documented("database")?, vec!["--timeout", "8s"]].concat();
    fails(second, &database, TIMED_OUT, "resolution has not ended")?;
    ensure!(second.primaries().is_empty(), "promoted too early");
    second.members[0].kill_daemon()?;
    second.sql(0, "SELECT pg_wal_replay_resume()")?;
    second.members[0].start()?;
    second.wait_primary(WAIT_TIMEOUT).context("the promotion")?;
    let rows = second.sql(0, "SELECT count(*) FROM t")?;
    ensure!(rows == ["4"], "{rows:?}");
    sites.finish_with(&["site-unprotected"])
}
