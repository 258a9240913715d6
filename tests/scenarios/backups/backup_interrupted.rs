//! An interrupted base backup resumes with the missing chunks, and the catalog lists backups while
//! the repository is unreadable.

use std::fs;
use std::path::PathBuf;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use cluster_tests::cluster::member::chown_to_postgres;
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, wait_until};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

use super::incremental::private_folder;

/// Slow enough to kill the daemon between two chunks.
const SLOW: &str = "piece_size = \"1MB\"\nmax_rate = \"1MB\"\n";
const ROWS: &str =
    "CREATE TABLE filler AS SELECT md5(random()::text) FROM generate_series(1, 200000)";

/// The objects in the repository whose names start with `prefix`.
fn pieces(cluster: &Cluster, prefix: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut folders = vec![cluster.repository()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
            let path = entry.path();
            let name = entry.file_name().to_string_lossy().into_owned();
            match path.is_dir() {
                true => folders.push(path),
                // A chunk that is still being written has a different suffix.
                false if name.starts_with(prefix) && name.ends_with(".zst") => found.push(path),
                false => {}
            }
        }
    }
    found.sort();
    found
}

/// Waits for several packs, because the newest are not recorded locally yet.
fn wait_resumable(cluster: &Cluster) -> Result<()> {
    wait_until("resume points", WAIT_TIMEOUT, || {
        match pieces(cluster, "pack.").len() {
            few @ 0..5 => Err(format!("{few}")),
            _ => Ok(()),
        }
    })
}

fn worker(cluster: &Cluster, member: usize) -> Option<Pid> {
    let is_worker = |pid: &i32| {
        fs::read(format!("/proc/{pid}/cmdline")).is_ok_and(|it| it.ends_with(b"\0take\0"))
    };
    let all = cluster.members[member].host.processes().into_iter();
    all.map(|(pid, _)| pid).find(is_worker).map(Pid::from_raw)
}

fn listed(cluster: &Cluster) -> Result<Vec<String>> {
    let text = cluster.ctl(&["backup", "list", "-o", "json"])?;
    let found: Vec<Value> = serde_json::from_str(&text)?;
    let ids = found.iter().map(|it| it["id"].as_str().map(str::to_owned));
    ids.collect::<Option<_>>().context(text)
}

#[test]
fn backup_resumes_with_missing_chunks_after_a_daemon_crash() -> Result<()> {
    let mut cluster = ClusterBuilder::new("interrupted")
        .repository_with(SLOW)
        .start()?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.sql(primary, ROWS)?;
    let source = (primary + 1) % 3;
    let name = cluster.members[source].name.clone();
    let create = ["backup", "create", "--member", &name];
    let mut first = cluster.ctl_command(&create)?;
    let first = first.stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?;
    wait_resumable(&cluster)?;
    // As an earlier release may have left it.
    let spool = cluster.members[source]
        .state_dir()
        .join("postgres/backup-spool");
    fs::create_dir(&spool)?;
    chown_to_postgres(&spool)?;
    cluster.members[source].kill_daemon()?;
    let error = String::from_utf8(first.wait_with_output()?.stderr)?;
    ensure!(
        error.contains(&format!("lost the connection to {name}")),
        "{error}"
    );
    wait_until(
        "the worker dies with the daemon",
        WAIT_TIMEOUT,
        || match worker(&cluster, source) {
            None => Ok(()),
            Some(pid) => Err(format!("{pid}")),
        },
    )?;
    let modified = |path: &PathBuf| Ok(fs::metadata(path)?.modified()?);
    let before = pieces(&cluster, "pack.");
    let times: Result<Vec<_>> = before.iter().map(modified).collect();
    let times = times?;
    ensure!(listed(&cluster)?.is_empty(), "there is a manifest");

    cluster.members[source].start()?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    // A primary is otherwise the last choice.
    cluster.ctl(&["switchover", "--to", &name, "--yes"])?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    let output = cluster.ctl(&create[..2])?;
    ensure!(output.contains("completed (full)"), "{output}");
    let all = pieces(&cluster, "pack.");
    ensure!(
        all.len() > before.len(),
        "{} and {}",
        before.len(),
        all.len()
    );
    // The last chunk may have arrived after the daemon was killed.
    for (path, was) in before.iter().zip(times).take(before.len() - 1) {
        ensure!(modified(path)? == was, "{} was sent again", path.display());
    }
    let log = fs::read_to_string(cluster.members[source].log())?;
    ensure!(log.contains("resuming an interrupted base backup"), "{log}");

    ensure!(!spool.exists(), "the spool is left");
    let copy = cluster.restore("copy", &["--latest"])?;
    let rows = copy.sql("SELECT count(*) FROM filler")?;
    ensure!(rows == ["200000"], "{rows:?}");
    copy.remove()?;
    the_cluster_knows_it_without_the_repository(&cluster)?;
    cluster.finish()
}

fn the_cluster_knows_it_without_the_repository(cluster: &Cluster) -> Result<()> {
    let there = listed(cluster)?;
    ensure!(there.len() == 1, "{there:?}");
    cluster.close_repository()?;
    wait_until(
        "the catalog lists the backup",
        WAIT_TIMEOUT,
        || match listed(cluster) {
            Ok(known) if known == there => Ok(()),
            other => Err(format!("{other:?}")),
        },
    )?;
    let output = cluster.ctl_command(&["backup", "list"])?.output()?;
    let output = String::from_utf8_lossy(&output.stderr).into_owned();
    ensure!(output.contains("Could not read the repository"), "{output}");
    cluster.open_repository()
}

/// One backup is cancelled, then killed, then its standby is promoted. It still restores.
#[test]
fn a_long_backup_releases_its_wal_and_survives_changes_of_the_server() -> Result<()> {
    let cluster = ClusterBuilder::new("long-backup")
        .repository_with(SLOW)
        .start()?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.sql(primary, &ROWS.replace("200000", "600000"))?;
    cluster.sql(primary, "CHECKPOINT")?;
    cluster.wait_replayed(primary, WAIT_TIMEOUT)?;
    let source = (primary + 1) % 3;
    let name = &cluster.members[source].name;
    let start = || {
        let mut command = cluster.ctl_command(&["backup", "create", "--member", name])?;
        anyhow::Ok(
            command
                .stdout(Stdio::piped())
                .stderr(Stdio::piped())
                .spawn()?,
        )
    };
    let wait_slot = |condition: &str| {
        let query = format!(
            "SELECT 1 FROM pg_replication_slots WHERE slot_name LIKE 'base_backup%' AND {condition}"
        );
        wait_until(condition, WAIT_TIMEOUT, || {
            match cluster.sql(source, &query) {
                Ok(rows) if rows.len() == 1 => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
    };
    let signal = |signal: Signal| {
        anyhow::Ok(kill(
            worker(&cluster, source).context("no worker")?,
            signal,
        )?)
    };

    let cancelled = start()?;
    wait_resumable(&cluster)?;
    wait_until("the progress is listed", WAIT_TIMEOUT, || {
        match cluster.status() {
            Ok(text) if text.contains("B/s") => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })?;
    cluster.ctl(&["cancel", "backup"])?;
    let error = String::from_utf8(cancelled.wait_with_output()?.stderr)?;
    ensure!(error.contains("was cancelled by"), "{error}");

    let killed = start()?;
    wait_slot("true")?;
    let lsn = cluster
        .sql(primary, "SELECT pg_create_restore_point('x')::text")?
        .concat();
    cluster.sql(primary, "SELECT pg_switch_wal()")?;
    wait_slot(&format!("restart_lsn > '{lsn}'"))?;
    signal(Signal::SIGKILL)?;
    let killed = killed.wait_with_output()?;
    ensure!(killed.status.code() == Some(3), "{killed:?}");
    ensure!(String::from_utf8(killed.stderr)?.contains("repeating the command continues"));
    wait_until("the failure is reported", WAIT_TIMEOUT, || {
        match cluster.status() {
            Ok(text) if text.contains("DEGRADED") && text.contains("SIGKILL") => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })?;

    let last = start()?;
    wait_slot("true")?;
    signal(Signal::SIGSTOP)?;
    cluster.ctl(&["switchover", "--to", name, "--yes"])?;
    let output = last.wait_with_output()?;
    ensure!(output.status.success(), "{output:?}");
    let packs = pieces(&cluster, "pack.");
    ensure!(
        packs.iter().all(|pack| pack.parent() == packs[0].parent()),
        "the backup started over: {packs:?}"
    );
    cluster.wait_archived()?;
    let copy = cluster.restore("copy", &["--latest"])?;
    assert_eq!(copy.sql("SELECT count(*) FROM filler")?, ["600000"]);
    copy.remove()?;
    cluster.finish()
}

#[test]
fn a_tablespace_created_during_a_backup_is_restored() -> Result<()> {
    let wanted = ClusterBuilder::new("late-space")
        .members(1, 0)
        .mode("async");
    let cluster = wanted.repository_with(SLOW).start()?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.sql(0, ROWS)?;
    let mut backup = cluster.ctl_command(&["backup", "create"])?.spawn()?;
    wait_resumable(&cluster)?;
    let worker = worker(&cluster, 0).context("no worker")?;
    kill(worker, Signal::SIGSTOP)?;
    let location = private_folder(&cluster, "space")?;
    cluster.sql(0, &format!("CREATE TABLESPACE late LOCATION '{location}'"))?;
    cluster.sql(0, "CREATE TABLE placed TABLESPACE late AS SELECT 7")?;
    kill(worker, Signal::SIGCONT)?;
    ensure!(backup.wait()?.success());
    cluster.wait_archived()?;
    let copy = cluster.restore("copy", &["--latest"])?;
    assert_eq!(copy.sql("TABLE placed")?, ["7"]);
    copy.remove()?;
    cluster.finish()
}

/// Takes a backup on `member`, and runs `change` once that is under way.
fn back_up_during(
    cluster: &Cluster,
    member: usize,
    change: impl FnOnce() -> Result<()>,
) -> Result<()> {
    let mut create = cluster.ctl_command(&[
        "backup",
        "create",
        "--member",
        &cluster.members[member].name,
    ])?;
    let mut running = create
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()?;
    wait_resumable(cluster)?;
    ensure!(running.try_wait()?.is_none(), "the backup ended too early");
    change()?;
    let output = running.wait_with_output()?;
    ensure!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    let log = fs::read_to_string(cluster.members[member].log())?;
    ensure!(
        log.contains("retrying the base backup"),
        "the backup did not notice the change"
    );
    cluster.wait_archived()
}

#[test]
fn a_database_copied_during_a_backup_on_15_is_restored() -> Result<()> {
    let cluster = ClusterBuilder::new("copied-database")
        .major(15)
        .members(1, 0)
        .repository_with(SLOW)
        .start()?;
    // Databases are read in the order of their OIDs as text.
    cluster.sql(0, &ROWS.replace("200000", "500000"))?;
    cluster.sql(0, "CREATE DATABASE shop OID 99999")?;
    cluster.sql_in(
        0,
        "shop",
        "CREATE TABLE orders AS SELECT generate_series(1, 100)",
    )?;
    cluster.sql(0, "CREATE EXTENSION dblink")?;
    back_up_during(&cluster, 0, || {
        cluster.sql(0, "CREATE DATABASE clone TEMPLATE shop STRATEGY file_copy")?;
        cluster.sql_in(0, "shop", "TRUNCATE orders").map(drop)
    })?;
    let copy = cluster.restore("copy", &["--latest"])?;
    let rows = "SELECT n FROM dblink('dbname=clone host=' || current_setting('data_directory'), \
                'SELECT count(*) FROM orders') AS result (n int)";
    assert_eq!(copy.sql(rows)?, ["100"]);
    copy.remove()?;
    cluster.finish()
}

#[test]
fn a_backup_of_the_primary_continues_across_a_switchover() -> Result<()> {
    let cluster = ClusterBuilder::new("backup-switchover")
        .members(2, 1)
        .repository_with(SLOW)
        .start()?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.sql(primary, &ROWS.replace("200000", "700000"))?;
    back_up_during(&cluster, primary, || {
        cluster.ctl(&["switchover", "--yes"]).map(drop)
    })?;
    let copy = cluster.restore("copy", &["--latest"])?;
    assert_eq!(copy.sql("SELECT count(*) FROM filler")?, ["700000"]);
    copy.remove()?;
    cluster.finish()
}
