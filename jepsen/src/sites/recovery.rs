//! A round in which two of three members are lost, the survivor is recovered with
//! `clusterctl recover`, and the lost hosts return and are added again.

use std::fs;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster_tests::clients::writer::clock;
use cluster_tests::cluster::member::POSTGRES_PORT;
use cluster_tests::{Cluster, Cut, Member, WAIT_TIMEOUT, wait_until};
use rand::RngExt as _;
use rand::rngs::StdRng;

use super::load::Load;
use super::options::Fault;
use super::round::{Outcome, Round, ctl_json, observed, random_time, status};

/// What a lost member logs when it learns of the recovery.
pub const SUPERSEDED: &str = "the cluster was recovered without this member";

/// Runs one round.
pub fn run(
    cluster: &mut Cluster,
    load: &mut Load,
    fault: Fault,
    rng: &mut StdRng,
) -> Result<Round> {
    let delay = random_time(rng, 300..2000);
    // An odd number, which PostgreSQL shows in the same unit.
    let work_mem = format!("{}kB", 4097 + 2 * rng.random_range(0..2000_u32));
    let primary = wait_complete(cluster)?;
    let is_stalled = fault == Fault::Stall;
    let survivor = (primary + rng.random_range(usize::from(is_stalled)..3)) % 3;
    let lost = [(survivor + 1) % 3, (survivor + 2) % 3];

    let setting = format!("parameters.work_mem={work_mem}");
    cluster.ctl(&["settings", "set", &setting, "--yes"])?;
    wait_for_setting(cluster, survivor, &work_mem)?;
    load.wait_replicated(cluster, cluster)?;
    if is_stalled {
        let replication = Cut::PeersPort(cluster.peers_of(survivor), POSTGRES_PORT);
        cluster.members[survivor].cut(&replication)?;
    }
    sleep(delay);
    for member in lost {
        cluster.members[member].kill_host()?;
    }
    let lost_at = clock();
    let has_hit = !is_stalled || cluster.members[survivor].dropped()? > 0;
    cluster.members[survivor].heal()?;
    let kept_until = if survivor == primary {
        Duration::MAX
    } else {
        first_missing(cluster, survivor, load)?
    };

    let names = lost.map(|member| cluster.members[member].name.as_str());
    let names = format!("--lost={}", names.join(","));
    let recover = ["recover", &names, "--fenced", "--yes", "--timeout=90s"];
    let result = ctl_json(cluster, &recover)?;
    let loss = result["loss"]
        .as_str()
        .context("the loss is not reported")?;
    load.wait_for_write(cluster)?;
    let lost_rows = load.verify(cluster, |row| {
        loss != "none" && row.acknowledged >= kept_until && row.invoked <= lost_at
    });
    let lost_rows = lost_rows.with_context(|| format!("the reported loss is `{loss}`"))?;
    wait_for_setting(cluster, survivor, &work_mem).context("after the recovery")?;

    return_together(cluster, lost, load)?;
    for member in lost {
        add_again(cluster, member)?;
    }
    wait_complete(cluster)?;
    load.require_silent(cluster, |member| member != survivor, lost_at)?;

    let role = if survivor == primary {
        "the primary"
    } else {
        "a standby"
    };
    let outcome = if has_hit {
        Outcome::Completed
    } else {
        Outcome::Missed
    };
    let detail = format!("{role} survived; {lost_rows} rows lost; reported loss `{loss}`");
    Ok(Round { outcome, detail })
}

/// Waits until the cluster is healthy and all three members vote. Returns the primary.
fn wait_complete(cluster: &Cluster) -> Result<usize> {
    wait_until("three voters", WAIT_TIMEOUT, || {
        let status = status(cluster).map_err(observed)?;
        let voters = &status["voters_up"];
        let is_complete = voters.as_u64() == Some(3);
        is_complete.then_some(()).ok_or(voters.to_string())
    })?;
    cluster.wait_replicating(2 * WAIT_TIMEOUT)
}

/// Waits until a member has this `work_mem` in the cluster settings and in PostgreSQL.
fn wait_for_setting(cluster: &Cluster, member: usize, value: &str) -> Result<()> {
    wait_until(&format!("work_mem = {value}"), WAIT_TIMEOUT, || {
        let settings = cluster.read(member, "/config").map_err(observed)?.body;
        let shown = cluster.sql(member, "SHOW work_mem").map_err(observed)?;
        let is_set = settings.contains(value) && shown == [value];
        is_set.then_some(()).ok_or(format!("{shown:?} {settings}"))
    })
}

/// When the first row that a standby lacks was acknowledged. The recovery must keep all earlier ones.
fn first_missing(cluster: &Cluster, standby: usize, load: &Load) -> Result<Duration> {
    let history = load.history();
    let missing = wait_until("the survivor's rows", WAIT_TIMEOUT, || {
        load.missing(cluster, standby, &history).map_err(observed)
    })?;
    let row = missing.first().or(history.rows.last());
    Ok(row.context("no row was acknowledged")?.acknowledged)
}

fn times_superseded(member: &Member) -> Result<usize> {
    let log = fs::read(member.log()).context("read the log")?;
    Ok(String::from_utf8_lossy(&log).matches(SUPERSEDED).count())
}

/// Starts the lost hosts, which are a majority of the old Raft group, and waits until they stop.
fn return_together(cluster: &mut Cluster, lost: [usize; 2], load: &Load) -> Result<()> {
    let since = clock();
    let mut before = Vec::new();
    for member in lost {
        before.push(times_superseded(&cluster.members[member])?);
        cluster.members[member].start()?;
    }
    let cluster = &*cluster;
    let require_silent = || load.require_silent(cluster, |member| lost.contains(&member), since);
    let stopped = wait_until("the lost hosts to stop", WAIT_TIMEOUT, || {
        if require_silent().is_err() {
            return Ok(());
        }
        for (member, before) in lost.iter().zip(&before) {
            let member = &cluster.members[*member];
            let has_noticed = times_superseded(member).map_err(observed)? > *before;
            if !has_noticed || !member.postgres_processes().is_empty() {
                return Err(format!("{} is running", member.name));
            }
        }
        Ok(())
    });
    require_silent().and(stopped)
}

/// Adds a lost host again, as the runbook describes.
fn add_again(cluster: &mut Cluster, member: usize) -> Result<()> {
    let member = &mut cluster.members[member];
    member.kill_host()?;
    let (is_done, output) = member.run_daemon(&["--forget-cluster", "--yes"])?;
    ensure!(is_done, "clusterd --forget-cluster failed: {output}");
    fs::remove_dir_all(member.data_dir()).context("remove the old data directory")?;
    member.start()?;
    let name = member.name.clone();
    wait_until("the member to be added", WAIT_TIMEOUT, || {
        let added = cluster.ctl(&["members", "add", &name, "--yes"]);
        added.map(drop).map_err(observed)
    })
}
