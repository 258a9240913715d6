//! A daemon is killed while each of the steps 2 to 7 of a handoff is under way. Step 1 takes time
//! only with an archive, so the warm site in `handoff` covers it.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use cluster_tests::cluster::member::{GRPC_PORT, signal};
use cluster_tests::{Cluster, ClusterBuilder, Cut, Sites, WAIT_TIMEOUT, wait_until};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use super::handoff::{REFUSED, fails, install_hook, one_member, report, wait_rows};

/// Records each call, and blocks until the file `release` exists.
const HOOK: &str = r#"#!/bin/sh
cd "$(dirname "$0")" || exit 1
echo called >> calls
while [ -e calls ] && [ ! -e release ]; do sleep 0.1; done
"#;

/// The members of the surviving site. The first is promoted in the end.
const CHOSEN: usize = 0;
const OTHER: usize = 1;
const WITNESS: usize = 2;

/// Waits until the first steps have these states, separated by spaces. Returns all steps.
fn wait_steps(site: &Cluster, states: &str) -> Result<Value> {
    wait_steps_at(site, CHOSEN, states)
}

fn wait_steps_at(site: &Cluster, member: usize, states: &str) -> Result<Value> {
    wait_until(&format!("the steps: {states}"), 2 * WAIT_TIMEOUT, || {
        let reply = site.read(member, "/handoff");
        let steps = reply.map_err(|error| format!("{error:#}"))?.json()["steps"].take();
        let mut wanted = states.split(' ').enumerate();
        if wanted.all(|(index, state)| steps[index]["state"] == state) {
            return Ok(steps);
        }
        Err(steps.to_string())
    })
}

/// Starts a step over REST. A member that has just restarted may refuse at first.
fn start(site: &Cluster, member: usize, action: &str, body: &Value) -> Result<()> {
    let (path, body) = (format!("/handoff/{action}"), body.to_string());
    wait_until(&path, WAIT_TIMEOUT, || {
        match site.send(member, "POST", &path, &body) {
            Ok(reply) if reply.status == 202 => Ok(()),
            Ok(reply) => Err(format!("{} {}", reply.status, reply.body)),
            Err(error) => Err(format!("{error:#}")),
        }
    })
}

/// The token of a new report, once both servers stream again.
fn token(site: &Cluster) -> Result<String> {
    Sites::wait_standby_leader(site, WAIT_TIMEOUT)?;
    let report = wait_until("a report", WAIT_TIMEOUT, || {
        report(site).map_err(|error| format!("{error:#}"))
    })?;
    Ok(report["token"].as_str().context("no token")?.to_owned())
}

/// Sends SIGSTOP to the PostgreSQL process of this type.
pub(super) fn suspend(site: &Cluster, member: usize, process: &str) -> Result<()> {
    let pid = site.members[member].postgres_process(process)?;
    signal(pid, Signal::SIGSTOP)
}

fn kill_and_restart(site: &mut Cluster, member: usize) -> Result<()> {
    site.members[member].kill_daemon()?;
    site.members[member].continue_postgres();
    site.members[member].start()
}

/// The old site answers but does not learn of the handoff, so steps 2 and 4 wait for it.
fn before_the_promotion(site: &mut Cluster) -> Result<()> {
    start(site, CHOSEN, "deprovision", &json!({}))?;
    let begun = wait_steps(site, "pending running")?;
    kill_and_restart(site, CHOSEN)?;
    let accepted = token(site)?;
    let resumed = wait_steps(site, "pending running").context("step 2")?;
    ensure!(
        resumed[1]["at_unix_ms"] == begun[1]["at_unix_ms"],
        "step 2 began again: {resumed}"
    );

    let (members, _) = accepted.split_once(':').context("a token")?;
    let stale = format!("{members}:FF/0@unknown");
    let reset = ["handoff", "reset-state", &stale, "--yes"];
    fails(site, &reset, REFUSED, "out of date")?;

    // A server cannot verify its end of WAL without its startup process.
    suspend(site, OTHER, "startup")?;
    start(site, CHOSEN, "reset-state", &json!({ "token": accepted }))?;
    wait_steps(site, "done running running")?;
    site.members[OTHER].kill_daemon()?;
    site.members[OTHER].continue_postgres();
    wait_steps(site, "pending running failed pending").context("step 3")?;
    site.members[OTHER].start()?;

    let accepted = json!({ "token": token(site)? });
    start(site, CHOSEN, "reset-state", &accepted)?;
    wait_steps(site, "done running done pending")?;
    start(site, CHOSEN, "promote", &json!({}))?;
    wait_steps(site, "done running done running")?;
    site.members[OTHER].kill_daemon()?;
    wait_steps(site, "pending running pending failed").context("step 4")?;
    ensure!(site.primaries().is_empty(), "promoted after the restart");
    site.members[OTHER].start()?;

    // The member that receives `database` takes no part, and the leader continues without it.
    token(site)?;
    suspend(site, CHOSEN, "startup")?;
    let chosen = json!({ "members": [site.members[CHOSEN].name.as_str()] });
    start(site, WITNESS, "database", &chosen)?;
    site.members[WITNESS].kill_daemon()?;
    site.members[CHOSEN].continue_postgres();
    wait_steps(site, "done running done running").context("the leader continues")?;
    site.members[WITNESS].start()?;
    wait_steps_at(site, WITNESS, "done running done running").map(drop)
}

fn wait_calls(hooks: &Path, at_least: usize) -> Result<()> {
    wait_until("on_handoff to run", WAIT_TIMEOUT, || {
        let calls = fs::read_to_string(hooks.join("calls")).unwrap_or_default();
        let count = calls.lines().count();
        let is_enough = count >= at_least;
        is_enough.then_some(()).ok_or(format!("{count} calls"))
    })
}

/// The steps start by themselves. Step 5 waits for the daemon of `OTHER`, step 6 for the hook, and
/// step 7 fails until the repository returns from `away`.
fn after_the_promotion(site: &mut Cluster, hooks: &Path, away: &Path) -> Result<()> {
    let promoted = wait_steps(site, "done done done done running running")?;
    wait_calls(hooks, 1)?;
    kill_and_restart(site, CHOSEN)?;
    site.members[OTHER].start()?;
    wait_steps(site, "done done done done done running").context("step 5")?;
    wait_calls(hooks, 2).context("step 6 runs again")?;
    fs::write(hooks.join("release"), "")?;
    wait_steps(site, "done done done done done done failed").context("step 6")?;

    // A backup begins with a checkpoint.
    let primary = site.wait_primary(WAIT_TIMEOUT)?;
    suspend(site, primary, "checkpointer")?;
    fs::rename(away, site.repository())?;
    start(site, primary, "protect", &json!({}))?;
    let query = "SELECT count(*) > 0 FROM pg_stat_activity \
                 WHERE wait_event IN ('CheckpointStart', 'CheckpointDone')";
    wait_until("the backup to begin", WAIT_TIMEOUT, || {
        match site.sql(primary, query) {
            Ok(rows) if rows == ["t"] => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })?;
    kill_and_restart(site, primary)?;
    let ended = wait_steps(site, "done done done done done done done").context("step 7")?;
    ensure!(
        (0..4).all(|step| ended[step] == promoted[step]),
        "an earlier step ran again: {promoted} and {ended}"
    );
    Ok(())
}

#[test]
fn a_killed_daemon_restarts_the_handoff_before_the_promotion_and_one_step_after_it() -> Result<()> {
    let (hooks, table) = install_hook("on_handoff", HOOK)?;
    let second = ClusterBuilder::new("kills-second").members(2, 1);
    let second = second.repository().config(&table);
    let mut sites = Sites::make(one_member("kills-first"), second)?;
    sites.second.edit_config(WITNESS, &table, "")?;
    sites.start_all()?;
    sites.pair(&[]).context("pair the sites")?;
    sites.wait_slot_in_use()?;
    let Sites { first, second } = &mut sites;
    first.sql(0, "CREATE TABLE t AS SELECT 1 AS n")?;
    wait_rows(second, CHOSEN, "t", 1)?;
    let hosts = second.members.iter().map(|it| it.host.address.clone());
    first.members[0].cut(&Cut::Calls(hosts.collect(), GRPC_PORT))?;

    before_the_promotion(second)?;
    second.members[OTHER].kill_daemon()?;
    let away = second.folder.join("away");
    second.expect_error("repository");
    fs::rename(second.repository(), &away)?;
    first.members[0].kill_host()?;
    after_the_promotion(second, hooks.path(), &away)?;

    let primary = second.wait_replicating(WAIT_TIMEOUT)?;
    second.sql(primary, "INSERT INTO t VALUES (2)")?;
    for member in [CHOSEN, OTHER] {
        wait_rows(second, member, "t", 2)?;
    }
    sites.finish_with(&["site-unreachable"])
}
