//! The restore drill and the site drill, which work on temporary copies.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use cluster_tests::cluster::host::Host;
use cluster_tests::cluster::member::{POSTGRES_PORT, chown_to_postgres, fingerprint};
use cluster_tests::production::Profile;
use cluster_tests::{Cluster, ClusterBuilder, Member, Sites, WAIT_TIMEOUT, wait_until};
use serde_json::Value;

/// Runs a drill that must pass and leave nothing behind, and returns its record.
fn pass(cluster: &Cluster, kind: &str) -> Result<Value> {
    let output = cluster.ctl(&["dr", "drill", kind, "--yes", "-o", "json"])?;
    let record: Value = serde_json::from_str(&output).with_context(|| output.clone())?;
    ensure!(
        record["outcome"] == "passed" && record["rto_ms"].as_u64() > Some(0),
        "{record}"
    );
    let left = leftovers(&cluster.members[0]);
    ensure!(left.is_empty(), "the drill left {left:?}");
    Ok(record)
}

/// Runs a drill that must end with an error that contains `cause`.
fn fail(cluster: &Cluster, kind: &str, cause: &str) -> Result<()> {
    let message = match cluster.ctl(&["dr", "drill", kind, "--yes", "-o", "json"]) {
        Ok(output) => bail!("expected `{cause}`, but the drill passed: {output}"),
        Err(error) => format!("{error:#}"),
    };
    ensure!(message.contains(cause), "expected `{cause}`: {message}");
    Ok(())
}

fn wait_failures(cluster: &Cluster, count: usize) -> Result<()> {
    wait_until("the failed drills in the history", WAIT_TIMEOUT, || {
        let history = cluster.ctl(&["history", "-o", "tsv"]);
        let history = history.map_err(|error| format!("{error:#}"))?;
        let is_recorded = history.matches("drill-failed").count() == count;
        is_recorded.then_some(()).ok_or(history)
    })
}

fn copies(member: &Member) -> Vec<PathBuf> {
    let entries = fs::read_dir(member.state_dir().join("postgres/drill"));
    let entries = entries.into_iter().flatten().flatten();
    entries.map(|entry| entry.path()).collect()
}

/// The directories and processes of drills.
fn leftovers(member: &Member) -> Vec<String> {
    let processes = member.host.processes().into_iter().filter(|(pid, name)| {
        let directory = fs::read_link(format!("/proc/{pid}/cwd")).unwrap_or_default();
        name == "pg_basebackup" || directory.to_string_lossy().contains("/postgres/drill/")
    });
    let directories = copies(member).into_iter();
    let directories = directories.map(|path| path.display().to_string());
    directories.chain(processes.map(|(_, name)| name)).collect()
}

fn wait_no_leftovers(member: &Member) -> Result<()> {
    wait_until("the removal of the copy", WAIT_TIMEOUT, || {
        let left = leftovers(member);
        left.is_empty().then_some(()).ok_or(format!("{left:?}"))
    })
}

/// Starts a site drill, and returns the copy once its server has been started.
fn start_site_drill(cluster: &Cluster) -> Result<(std::process::Child, PathBuf)> {
    let mut command = cluster.ctl_command(&["dr", "drill", "site", "--yes"])?;
    let client = command.spawn().context("start clusterctl")?;
    let copy = wait_until("the server of the copy", WAIT_TIMEOUT, || {
        let mut copies = copies(&cluster.members[0]).into_iter();
        let started = copies.find(|copy| copy.join("restore.log").exists());
        started.ok_or("no copy has a log".to_owned())
    })?;
    Ok((client, copy))
}

fn stop_client(mut client: std::process::Child) {
    // It may have exited already.
    let _ = client.kill();
    let _ = client.wait();
}

fn timelines(member: &Member) -> Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(member.data_dir().join("pg_wal"))? {
        names.push(entry?.file_name().to_string_lossy().into_owned());
    }
    names.retain(|name| name.ends_with(".history"));
    names.sort();
    Ok(names)
}

fn wait_standby(cluster: &Cluster) -> Result<()> {
    wait_until("a site drill to be possible", WAIT_TIMEOUT, || {
        let plan = cluster.ctl(&["dr", "drill", "site", "--dry-run"]);
        plan.map(drop).map_err(|error| format!("{error:#}"))
    })
}

#[test]
fn site_drill_promotes_a_copy_while_the_site_follows_and_cleans_up_after_crashes() -> Result<()> {
    let site = |name| ClusterBuilder::new(name).members(1, 0).repository();
    let mut sites = Sites::paired(site("drill-east"), site("drill-west"))?;
    let Sites { first, second } = &mut sites;
    fail(first, "site", "drill-west").context("on the active site")?;
    let writers = first.start_writers(1)?;
    wait_until("a known lag", WAIT_TIMEOUT, || {
        let status = second.read(0, "/site").map_err(|error| error.to_string())?;
        let is_known = status.json()["lag"]["ms"].is_u64();
        is_known.then_some(()).ok_or(status.body)
    })?;

    let receiver = "SELECT pid::text FROM pg_stat_wal_receiver";
    let observe = |passive: &Cluster| -> Result<_> {
        let member = &passive.members[0];
        Ok((member.postmaster_pid()?, timelines(member)?))
    };
    let (before, written) = (observe(second)?, writers.count());
    let record = pass(second, "site").context("the drill")?;
    ensure!(record["rpo_ms"].is_u64(), "{record}");
    ensure!(writers.count() > written, "nothing was written meanwhile");
    ensure!(observe(second)? == before, "the standby was affected");
    ensure!(second.sql(0, receiver)?.len() == 1, "it does not stream");
    let history = writers.stop();
    wait_until(
        "every row at the passive site",
        WAIT_TIMEOUT,
        || match second.missing(0, &history) {
            Ok(missing) if missing.is_empty() => Ok(()),
            other => Err(format!("{:?}", other.map(|missing| missing.len()))),
        },
    )?;

    let (client, copy) = start_site_drill(second)?;
    let config = fs::read_to_string(copy.join("postgresql.conf"))?;
    second.members[0].kill_daemon()?;
    stop_client(client);
    for line in [
        "archive_mode = 'off'",
        "listen_addresses = ''",
        "max_logical_replication_workers = '0'",
    ] {
        ensure!(config.contains(line), "{line} is not in {config}");
    }
    ensure!(!config.contains("primary_conninfo"), "{config}");
    wait_no_leftovers(&second.members[0]).context("after a crash of the daemon")?;
    second.members[0].start()?;
    wait_failures(second, 1)?;

    wait_standby(second)?;
    let (client, _) = start_site_drill(second)?;
    second.members[0].kill_host()?;
    stop_client(client);
    ensure!(!copies(&second.members[0]).is_empty(), "the drill ended");
    second.members[0].start()?;
    wait_no_leftovers(&second.members[0]).context("after a crash of the host")?;
    wait_failures(second, 2)?;

    let current = "SELECT substr(pg_walfile_name(pg_current_wal_lsn()), 1, 8)";
    let current = first.sql(0, current)?.concat();
    for name in first.archived().into_iter().chain(second.archived()) {
        ensure!(name[..8] <= current[..], "{name} was archived");
    }
    sites.finish_with(&["drill-failed", "no-backup"])
}

/// Waits until the primary reports how much of its WAL is archived.
fn wait_archive_progress(cluster: &Cluster) -> Result<()> {
    wait_until("the archiving progress", WAIT_TIMEOUT, || {
        let attempt = || -> Result<Value> {
            cluster.sql(0, "INSERT INTO public.spaced VALUES (0)")?;
            cluster.wait_archived()?;
            let status = cluster.ctl(&["dr", "status", "-o", "json"])?;
            Ok(serde_json::from_str(&status)?)
        };
        let status = attempt().map_err(|error| format!("{error:#}"))?;
        let mut objectives = status["objectives"].as_array().into_iter().flatten();
        let is_known = objectives.any(|objective| {
            objective["name"] == "rpo-archive" && objective["measured_ms"].is_u64()
        });
        is_known.then_some(()).ok_or(status.to_string())
    })
}

/// Leaves less free space on the member's disk than a site drill requires.
fn occupy_disk(member: &Member) -> Result<PathBuf> {
    let ballast = member.state_dir().join("ballast");
    let script =
        r#"free=$(df --output=avail -B1M "$0" | tail -1) && fallocate -l $((free - 250))M "$1""#;
    let mut allocate = Command::new("sh");
    allocate.args(["-c", script]);
    allocate.arg(member.state_dir()).arg(&ballast);
    Host::run(allocate)?;
    Ok(ballast)
}

#[test]
fn drills_work_on_an_adopted_database_with_tls_and_a_tablespace() -> Result<()> {
    let builder = ClusterBuilder::new("drill-adopted").members(1, 0);
    let builder = builder.repository().production(Profile::from_seed(15));
    let cluster = builder.start()?;
    let member = &cluster.members[0];
    let location = member.volume().join("tablespace");
    fs::create_dir(&location)?;
    chown_to_postgres(&location)?;
    let create = format!("CREATE TABLESPACE fast LOCATION '{}'", location.display());
    cluster.sql(0, &create)?;
    let table = "CREATE TABLE public.spaced TABLESPACE fast AS SELECT generate_series(1, 1000) n";
    cluster.sql(0, table)?;

    fail(&cluster, "restore", "backup").context("a restore drill without a backup")?;
    wait_failures(&cluster, 1)?;
    cluster.ctl(&["backup", "create"])?;
    wait_archive_progress(&cluster)?;
    let record = pass(&cluster, "restore").context("the restore drill")?;
    ensure!(record["rpo_ms"].is_u64(), "{record}");

    // An unpaired passive site whose source never answers.
    cluster.sql(0, "CHECKPOINT")?;
    let source = format!("{}:{POSTGRES_PORT}", cluster.clients.address);
    cluster.ctl(&["demote-cluster", "--to", &source, "--force", "--yes"])?;
    wait_standby(&cluster)?;
    let before = fingerprint(&location)?;
    let record = pass(&cluster, "site").context("the site drill")?;
    ensure!(record["rpo_ms"] != 0, "the lag is unknown: {record}");
    ensure!(fingerprint(&location)? == before, "the tablespace changed");

    let ballast = occupy_disk(member)?;
    fail(&cluster, "site", "not enough disk space").context("a site drill on a full disk")?;
    fs::remove_file(ballast)?;
    wait_failures(&cluster, 2)?;
    cluster.finish_with(&["active-site-lost", "drill-failed", "site-lag-unknown"])
}
