//! A daemon of either site is killed in each stage of a site switchover.

use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use cluster_tests::cluster::member::{GRPC_PORT, POSTGRES_PORT};
use cluster_tests::{Cluster, Cut, Sites, WAIT_TIMEOUT, orphans, wait_until};
use serde_json::Value;

use super::handoff::one_member;
use super::handoff_kills::suspend;
use super::switchover::Load;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Preparing,
    Stopping,
    Stopped,
    Offered,
    /// The passive site has accepted the offer, and has no primary yet.
    Promoting,
}

fn site(cluster: &Cluster) -> Result<Value, String> {
    let reply = cluster.read(0, "/site");
    Ok(reply.map_err(|error| format!("{error:#}"))?.json())
}

fn wait_stage(active: &Cluster, stage: &str) -> Result<()> {
    wait_until(&format!("the stage {stage}"), WAIT_TIMEOUT, || {
        let shown = site(active)?;
        let is_reached = shown["change"]["stage"] == stage;
        is_reached.then_some(()).ok_or(shown.to_string())
    })
}

/// Keeps `from` from calling `port` at the other site. Calls in the other direction still work.
fn cut_calls(from: &Cluster, to: &Cluster, port: u16) -> Result<()> {
    from.members[0].cut(&Cut::Calls(vec![to.members[0].host.address.clone()], port))
}

/// Advances the WAL by more than a switchover lets the passive site lag.
fn outrun_passive_site(active: &Cluster) -> Result<()> {
    let start = active.sql(0, "SELECT pg_current_wal_lsn()::text")?.concat();
    let query = format!("SELECT pg_switch_wal() - '{start}'::pg_lsn > 20 * 1024 * 1024");
    wait_until("20 MB of WAL", WAIT_TIMEOUT, || {
        match active.sql(0, &query) {
            Ok(rows) if rows == ["t"] => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
}

/// Makes the next switchover wait in `stage`, or before it.
fn hold(stage: Stage, active: &Cluster, passive: &Cluster) -> Result<()> {
    match stage {
        Stage::Preparing => {
            cut_calls(passive, active, POSTGRES_PORT)?;
            outrun_passive_site(active)
        }
        Stage::Stopping | Stage::Stopped | Stage::Promoting => suspend(active, 0, "checkpointer"),
        Stage::Offered => cut_calls(passive, active, GRPC_PORT),
    }
}

fn reach(stage: Stage, active: &Cluster, passive: &Cluster) -> Result<()> {
    match stage {
        Stage::Preparing => wait_stage(active, "preparing"),
        Stage::Stopping => wait_stage(active, "stopping"),
        Stage::Stopped => {
            wait_stage(active, "stopping")?;
            cut_calls(active, passive, GRPC_PORT)?;
            active.members[0].continue_postgres();
            wait_stage(active, "stopped")
        }
        Stage::Offered => wait_stage(active, "offered"),
        Stage::Promoting => {
            wait_stage(active, "stopping")?;
            // The server still receives WAL, but cannot be promoted.
            suspend(passive, 0, "startup")?;
            active.members[0].continue_postgres();
            wait_until("the offer to be accepted", WAIT_TIMEOUT, || {
                let shown = site(passive)?;
                let is_accepted = shown["change"]["kind"] == "promotion";
                is_accepted.then_some(()).ok_or(shown.to_string())
            })
        }
    }
}

/// Waits until the switchover has ended at both sites, and returns the index of the active one.
fn wait_settled(sites: &Sites) -> Result<usize> {
    let clusters = [&sites.first, &sites.second];
    let active = wait_until("one active site", 2 * WAIT_TIMEOUT, || {
        let shown = [site(clusters[0])?, site(clusters[1])?];
        let active = usize::from(shown[1]["role"] == "active");
        let is_settled = shown.iter().all(|site| site["change"].is_null())
            && shown[1 - active]["role"] == "passive"
            && shown[0]["term"] == shown[1]["term"]
            && clusters[active].primaries() == [0];
        is_settled.then_some(active).ok_or(format!("{shown:?}"))
    })?;
    Sites::wait_switchable(clusters[active], clusters[1 - active])?;
    Ok(active)
}

/// Starts a switchover, kills the daemon of the site `victim` in `stage`, and restarts it.
fn kill_in(sites: &mut Sites, stage: Stage, active: usize, victim: usize) -> Result<()> {
    let (from, to) = sites.by_role(active);
    hold(stage, from, to)?;
    let mut command = from.ctl_command(&["site", "switchover", "--yes"])?;
    let mut client = orphans::spawn(command.stdout(Stdio::null()))?;
    let reached = reach(stage, from, to);
    // The sites must end the switchover without the client.
    client.kill()?;
    client.wait()?;
    reached?;

    sites.by_role(victim).0.members[0].kill_daemon()?;
    for cluster in [&sites.first, &sites.second] {
        cluster.members[0].continue_postgres();
        cluster.members[0].heal()?;
    }
    sites.by_role(victim).0.members[0].start()
}

#[test]
fn a_daemon_killed_in_any_stage_loses_no_row_and_leaves_one_primary() -> Result<()> {
    let mut sites = Sites::paired(one_member("killed-a"), one_member("killed-b"))?;
    let load = Load::start(&sites)?;
    let mut active = wait_settled(&sites)?;
    for stage in [
        Stage::Preparing,
        Stage::Stopping,
        Stage::Stopped,
        Stage::Offered,
        Stage::Promoting,
    ] {
        for (side, is_passive) in [("active", false), ("passive", true)] {
            let step = format!("{stage:?}, with a kill at the {side} site");
            load.wait_for_write(active).context(step.clone())?;
            let (before, victim) = (active, active ^ usize::from(is_passive));
            kill_in(&mut sites, stage, active, victim).context(step.clone())?;
            active = wait_settled(&sites).context(step.clone())?;
            println!("{step}: switched: {}", active != before);
            ensure!(
                stage != Stage::Promoting || active != before,
                "{step}: an accepted offer was undone"
            );
        }
    }
    load.wait_for_write(active)?;
    load.verify(sites.by_role(active).0)?;
    sites.finish()
}
