//! Scheduled backups run one at a time, on a standby, across leader changes and reloads.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use cluster_tests::cluster::write_private;
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, wait_until};
use serde_json::Value;

/// Slow enough for a leader election to complete during the backup.
const RATE: &str = "\n[backup]\nmax_rate = \"1MB\"\n";
const ROWS: &str =
    "CREATE TABLE filler AS SELECT md5(random()::text) FROM generate_series(1, 200000)";

fn start_with_rate(builder: ClusterBuilder) -> Result<Cluster> {
    let mut cluster = builder.repository().make()?;
    for member in &cluster.members {
        let file = member.config_file();
        let text = std::fs::read_to_string(&file)?;
        let (before, after) = text.split_once("\n[backup]\n").context("the table")?;
        write_private(&file, &format!("{before}{RATE}{after}"))?;
    }
    cluster.start_all()?;
    Ok(cluster)
}

fn slow_cluster() -> Result<Cluster> {
    let cluster = start_with_rate(ClusterBuilder::new("backup-schedule"))?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    let primary = cluster.wait_primary(WAIT_TIMEOUT)?;
    cluster.sql(primary, ROWS)?;
    // Losing the leader must not also cause a failover.
    wait_until("a leader that is not the primary", WAIT_TIMEOUT, || {
        let found = status(&cluster).map_err(|error| format!("{error:#}"))?;
        let (leader, primary) = (found["raft_leader"].as_str(), found["primary"].as_str());
        if leader.is_some() && primary.is_some() && leader != primary {
            Ok(())
        } else {
            Err(format!("{leader:?} leads, {primary:?} is primary"))
        }
    })?;
    Ok(cluster)
}

fn status(cluster: &Cluster) -> Result<Value> {
    Ok(serde_json::from_str(
        &cluster.ctl(&["status", "-o", "json"])?,
    )?)
}

fn text(value: &Value) -> Result<String> {
    let text = value
        .as_str()
        .with_context(|| format!("text, not {value}"))?;
    Ok(text.to_owned())
}

fn member_index(cluster: &Cluster, name: &str) -> Result<usize> {
    let found = cluster.members.iter().position(|it| it.name == name);
    found.with_context(|| format!("no member {name}"))
}

/// Waits until the newest backup run matches. Returns the whole status.
fn wait_run(
    cluster: &Cluster,
    what: &str,
    limit: Duration,
    is_wanted: impl Fn(&Value) -> bool,
) -> Result<Value> {
    wait_job(cluster, "backups", what, limit, is_wanted)
}

/// Like [`wait_run`], for the job with this key in the status.
fn wait_job(
    cluster: &Cluster,
    job: &str,
    what: &str,
    limit: Duration,
    is_wanted: impl Fn(&Value) -> bool,
) -> Result<Value> {
    wait_until(what, limit, || {
        let found = status(cluster).map_err(|error| format!("{error:#}"))?;
        if is_wanted(&found[job]["newest"]) {
            Ok(found)
        } else {
            Err(found[job].to_string())
        }
    })
}

fn is_open(run: &Value) -> bool {
    run.is_object() && run["ended_unix_ms"].is_null()
}

fn is_over(run: &Value) -> bool {
    run["ended_unix_ms"].is_u64()
}

/// A schedule that is next due in days, so it takes only its initial backup.
pub fn far_away() -> Result<String> {
    let days = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs() / 86_400;
    let names = ["thu", "fri", "sat", "sun", "mon", "tue", "wed"];
    let day = usize::try_from((days + 3) % 7)?;
    Ok(format!("weekly {} 12:00", names[day]))
}

#[test]
fn scheduled_backup_survives_leader_loss_and_runs_once() -> Result<()> {
    let mut cluster = slow_cluster()?;
    let refused = cluster.ctl(&["settings", "set", "backup_schedule=sometimes", "--yes"]);
    let message = format!("{:#}", refused.expect_err("no schedule"));
    ensure!(message.contains("daily 02:00"), "{message}");

    let schedule = format!("backup_schedule={}", far_away()?);
    cluster.ctl(&["settings", "set", &schedule, "--yes"])?;
    let begun = wait_run(&cluster, "a backup to begin", WAIT_TIMEOUT, is_open)?;
    let runner = text(&begun["backups"]["newest"]["member"])?;
    let leader = text(&begun["raft_leader"])?;
    ensure!(runner != leader, "{runner} leads");
    ensure!(
        runner != text(&begun["primary"])?,
        "{runner} is the primary"
    );

    let lost = member_index(&cluster, &leader)?;
    cluster.members[lost].kill_daemon()?;
    let other = wait_until("another leader", WAIT_TIMEOUT, || {
        let found = status(&cluster).map_err(|error| format!("{error:#}"))?;
        match found["raft_leader"].as_str() {
            Some(name) if name != leader => Ok(found),
            name => Err(format!("{name:?}")),
        }
    })?;
    let meanwhile = &other["backups"]["newest"];
    ensure!(
        is_open(meanwhile),
        "inconclusive: the backup already ended: {meanwhile}"
    );
    cluster.members[lost].start()?;

    let ended = wait_run(&cluster, "the backup ends", 2 * WAIT_TIMEOUT, is_over)?;
    let run = &ended["backups"]["newest"];
    ensure!(run["failure"].is_null() && run["attempt"] == 1, "{run}");
    ensure!(run["member"] == runner.as_str(), "{run}");
    ensure!(
        run["due_unix_ms"] == begun["backups"]["newest"]["due_unix_ms"],
        "{run}"
    );
    ensure!(ended["backups"]["newest_stored"] == *run, "{ended}");
    let stored: Value = serde_json::from_str(&cluster.ctl(&["backup", "list", "-o", "json"])?)?;
    let stored = stored.as_array().context("a list")?;
    ensure!(
        stored.len() == 1 && stored[0]["id"] == run["id"],
        "{stored:?}"
    );
    let shown = cluster.ctl(&["status", "--verbose"])?;
    ensure!(shown.contains(&text(&run["id"])?), "{shown}");
    let history = cluster.ctl(&["history"])?;
    println!("{shown}\n{history}");
    cluster.wait_replicating(WAIT_TIMEOUT)?;

    // The daemon that runs the next backup dies; after a restart it reports the failure.
    cluster.ctl(&["settings", "set", "backup_schedule=* * * * *", "--yes"])?;
    let second = wait_run(
        &cluster,
        "the next scheduled backup",
        2 * WAIT_TIMEOUT,
        |next| is_open(next) && next["due_unix_ms"] != run["due_unix_ms"],
    )?;
    ensure!(second["backups"]["schedule"] == "* * * * *", "{second}");
    let due = second["backups"]["newest"]["due_unix_ms"].as_u64();
    let next = second["backups"]["next_unix_ms"].as_u64();
    ensure!(
        due.is_some_and(|due| due % 60_000 == 0) && next == due.map(|due| due + 60_000),
        "{second}"
    );
    let runner = member_index(&cluster, &text(&second["backups"]["newest"]["member"])?)?;
    cluster.ctl(&["settings", "set", "backup_schedule=off", "--yes"])?;
    cluster.members[runner].kill_daemon()?;
    cluster.members[runner].start()?;
    let failed = wait_run(&cluster, "the backup fails", WAIT_TIMEOUT, is_over)?;
    let message = text(&failed["backups"]["newest"]["failure"])?;
    ensure!(message.contains("stopped during the run"), "{message}");
    ensure!(message.contains("the schedule is off"), "{message}");
    ensure!(failed["backups"]["newest_stored"] == *run, "{failed}");
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.finish_with(&["backup-failed"])
}

#[test]
fn reloads_do_not_fail_a_scheduled_job() -> Result<()> {
    let cluster = start_with_rate(ClusterBuilder::new("schedule-reload").members(1, 0))?;
    cluster.sql(cluster.wait_primary(WAIT_TIMEOUT)?, ROWS)?;
    let member = &cluster.members[0];
    let config = std::fs::read_to_string(member.config_file())?;
    for (job, setting) in [
        ("backups", "backup_schedule"),
        ("verifications", "verify_schedule"),
    ] {
        let schedule = format!("{setting}={}", far_away()?);
        cluster.ctl(&["settings", "set", &schedule, "--yes"])?;
        wait_job(&cluster, job, "the job begins", WAIT_TIMEOUT, is_open)?;
        for round in 0..2 {
            // Only a changed file makes the daemon re-execute itself.
            let changed = format!("{config}\n# {job} {round}\n");
            write_private(&member.config_file(), &changed)?;
            cluster.ctl(&["reload", &member.name])?;
        }
        let meanwhile = status(&cluster)?;
        ensure!(is_open(&meanwhile[job]["newest"]), "{}", meanwhile[job]);
        let ended = wait_job(&cluster, job, "the job ends", 2 * WAIT_TIMEOUT, is_over)?;
        let run = &ended[job]["newest"];
        ensure!(run["failure"].is_null() && run["attempt"] == 1, "{run}");
    }
    cluster.finish()
}
