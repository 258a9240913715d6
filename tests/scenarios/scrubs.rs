//! Corruption is detected, avoided and repaired.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::FileExt as _;

use anyhow::{Context as _, Result, ensure};
use cluster_tests::production::{Application, Profile};
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, orphans, wait_until};
use serde_json::Value;

use crate::drill::Drill;

const SUM: &str = "SELECT sum(i) FROM cold";

/// Waits until the text contains `expected`, and returns it.
fn wait_text(expected: &str, read: impl Fn() -> Result<String>) -> Result<String> {
    wait_until(expected, 2 * WAIT_TIMEOUT, || match read() {
        Ok(text) if text.contains(expected) => Ok(text),
        Ok(text) => Err(text),
        Err(error) => Err(format!("{error:#}")),
    })
}

fn wait_event(cluster: &Cluster, what: &str, member: usize) -> Result<()> {
    let event = format!("{what}\t{}", cluster.members[member].name);
    wait_text(&event, || cluster.ctl(&["history", "-o", "tsv"])).map(drop)
}

fn set(cluster: &Cluster, settings: &[&str]) -> Result<()> {
    cluster
        .ctl(&[&["settings", "set", "--yes"], settings].concat())
        .map(drop)
}

/// Creates a table that nothing writes to, and flushes it on every member. Returns the primary.
fn create_cold_table(cluster: &Cluster) -> Result<usize> {
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.sql(
        primary,
        "CREATE TABLE cold WITH (autovacuum_enabled = off) AS SELECT generate_series(1, 1000) i",
    )?;
    cluster.sql(primary, "VACUUM FREEZE cold")?;
    flush(cluster, primary)?;
    Ok(primary)
}

fn flush(cluster: &Cluster, primary: usize) -> Result<()> {
    cluster.sql(primary, "CHECKPOINT")?;
    let lsn = cluster
        .sql(primary, "SELECT redo_lsn FROM pg_control_checkpoint()")?
        .concat();
    let is_flushed = format!("SELECT redo_lsn >= '{lsn}' FROM pg_control_checkpoint()");
    for member in 0..cluster.members.len() {
        wait_text("t", || {
            cluster.sql(member, "CHECKPOINT")?;
            Ok(cluster.sql(member, &is_flushed)?.concat())
        })?;
    }
    Ok(())
}

fn open(cluster: &Cluster, member: usize, table: &str) -> Result<File> {
    let path = cluster.sql(member, &format!("SELECT pg_relation_filepath('{table}')"))?;
    let path = cluster.members[member].data_dir().join(path.concat());
    Ok(OpenOptions::new().write(true).open(path)?)
}

fn damage_page(cluster: &Cluster, member: usize) -> Result<()> {
    Ok(open(cluster, member, "cold")?.write_all_at(b"damaged", 8192 + 6000)?)
}

/// The exit code of `clusterctl scrub`, and each member's result.
fn scrub(cluster: &Cluster, flags: &[&str]) -> Result<(Option<i32>, Vec<Value>)> {
    let output =
        orphans::output(&mut cluster.ctl_command(&[&["scrub", "-o", "json"], flags].concat())?)?;
    let members: Vec<Value> =
        serde_json::from_slice(&output.stdout).with_context(|| format!("{output:?}"))?;
    Ok((
        output.status.code(),
        members
            .iter()
            .map(|member| member["result"].clone())
            .collect(),
    ))
}

#[test]
fn a_standby_and_then_the_primary_are_repaired_under_load() -> Result<()> {
    let profile = Profile {
        checksums: true,
        long_seconds: 2,
        ..Profile::from_seed(15)
    };
    let cluster = ClusterBuilder::new("repair").production(profile).start()?;
    let primary = create_cold_table(&cluster)?;
    cluster.sql(primary, "CREATE EXTENSION amcheck")?;
    let drill = Drill::begin(&cluster)?;
    let application = Application::start(&cluster)?;

    let standby = (primary + 1) % 3;
    damage_page(&cluster, standby)?;
    set(
        &cluster,
        &[
            "corruption_policy=repair",
            "scrub_schedule=weekly sun 02:00",
        ],
    )?;
    wait_event(&cluster, "corruption-cleared", standby)?;
    ensure!(cluster.wait_replicating(WAIT_TIMEOUT)? == primary);

    damage_page(&cluster, primary)?;
    cluster.ctl(&["scrub", "--no-wait"])?;
    wait_event(&cluster, "corruption-cleared", primary)?;
    ensure!(cluster.wait_replicating(WAIT_TIMEOUT)? != primary);

    let history = cluster.ctl(&["history"])?;
    ensure!(
        history.matches("corruption-found").count() == 2,
        "{history}"
    );
    for member in 0..3 {
        ensure!(cluster.sql(member, SUM)? == ["500500"]);
    }
    let audit = application.audit(&cluster)?;
    ensure!(
        audit.lost.is_empty() && audit.partial.is_empty(),
        "{audit:#?}"
    );
    drill.end_complete(&cluster)?;
    cluster.finish_with(&["slot-unusable"])
}

#[test]
fn failed_query_marks_corruption_and_old_data_stays_until_verified() -> Result<()> {
    let mut cluster = ClusterBuilder::new("bad-query").start()?;
    let standby = (create_cold_table(&cluster)? + 1) % 3;
    let name = cluster.members[standby].name.clone();
    ensure!(scrub(&cluster, &["--status"])? == (Some(8), vec!["unknown".into(); 3]));
    damage_page(&cluster, standby)?;
    cluster.ctl(&["restart", &name, "--yes"])?;
    wait_text("invalid page", || {
        Ok(format!("{:?}", cluster.sql(standby, SUM)))
    })?;
    wait_event(&cluster, "corruption-found", standby)?;

    // At this rate a scrub takes longer than an old copy is normally kept.
    set(&cluster, &["scrub_rate=1MB"])?;
    cluster.members[standby].kill_host()?;
    cluster.members[standby].start()?;
    wait_text("200", || {
        Ok(cluster.get(standby, "/health")?.status.to_string())
    })?;
    ensure!(cluster.get(standby, "/replica")?.status == 503);
    wait_text("streaming", || Ok(cluster.get(standby, "/patroni")?.body))?;
    let status = wait_text("corruption_policy is alert", || cluster.status())?;
    ensure!(status.contains("block 1 of file base/"), "{status}");

    cluster.ctl(&["reinit", &name, "--yes"])?;
    let old_copy = cluster.members[standby].data_dir().with_extension("old-1");
    ensure!(old_copy.exists());
    wait_text("false", || Ok(old_copy.exists().to_string()))?;
    let log = std::fs::read_to_string(cluster.members[standby].log())?;
    ensure!(
        log.contains("scrub found no damage"),
        "the old copy was removed too early"
    );

    set(&cluster, &["scrub_rate="])?;
    ensure!(scrub(&cluster, &[])? == (Some(0), vec!["clean".into(); 3]));
    ensure!(
        cluster
            .get(standby, "/metrics")?
            .body
            .contains("clusterd_scrub_time")
    );
    cluster.finish()
}

#[test]
fn backups_avoid_corrupt_members_or_name_the_verified_backup() -> Result<()> {
    let cluster = ClusterBuilder::new("bad-backup").repository().start()?;
    let primary = create_cold_table(&cluster)?;
    let standbys = [(primary + 1) % 3, (primary + 2) % 3];
    for standby in standbys {
        damage_page(&cluster, standby)?;
    }
    ensure!(cluster.ctl(&["backup", "create"]).is_err());
    for standby in standbys {
        wait_event(&cluster, "corruption-found", standby)?;
    }
    set(
        &cluster,
        &[
            "backup_schedule=weekly sun 02:00",
            "verify_schedule=weekly sun 02:00",
            "verify_level=files",
        ],
    )?;
    wait_event(&cluster, "backup-completed", primary)?;
    wait_text("SUCCESSFUL", || cluster.ctl(&["history"]))?;
    let unverified: Value =
        serde_json::from_str(&cluster.ctl(&["backup", "create", "--full", "-o", "json"])?)?;
    let unverified = unverified["id"].as_str().context("a backup id")?;

    damage_page(&cluster, primary)?;
    ensure!(scrub(&cluster, &[])? == (Some(8), vec!["corrupt".into(); 3]));
    set(&cluster, &["corruption_policy=repair"])?;
    let doctor = || {
        let output = orphans::output(&mut cluster.ctl_command(&["doctor"])?)?;
        // Long lines are wrapped.
        let text = String::from_utf8(output.stdout)?;
        Ok(Vec::from_iter(text.split_whitespace()).join(" "))
    };
    let report = wait_text("the newest verified backup is 2", doctor)?;
    ensure!(!report.contains(unverified), "{report}");
    wait_text("no verified backup is on record", || {
        cluster.ctl(&[
            "backup",
            "prune",
            "--keep-window=1s",
            "--keep-at-least=1",
            "--yes",
        ])?;
        doctor()
    })?;

    cluster.sql(primary, "DROP TABLE cold")?;
    cluster.ctl(&["scrub", "--no-wait"])?;
    for member in 0..3 {
        wait_event(&cluster, "corruption-cleared", member)?;
    }
    cluster.finish()
}

#[test]
fn lost_blocks_are_found_and_backups_avoid_or_mark_them() -> Result<()> {
    let cluster = ClusterBuilder::new("lost-blocks").repository().start()?;
    let primary = create_cold_table(&cluster)?;
    let standbys: Vec<_> = (0..3).filter(|member| *member != primary).collect();
    let back_up = || -> Result<(Value, String)> {
        let output =
            orphans::output(&mut cluster.ctl_command(&["backup", "create", "-o", "json"])?)?;
        ensure!(output.status.success(), "{output:?}");
        let backup: Value = serde_json::from_slice(&output.stdout)?;
        Ok((backup["member"].clone(), String::from_utf8(output.stderr)?))
    };

    // No scrub has run.
    open(&cluster, standbys[0], "cold")?.set_len(8192)?;
    let (member, messages) = back_up()?;
    ensure!(
        member == cluster.members[standbys[1]].name && !messages.contains("warning"),
        "{messages}"
    );
    wait_event(&cluster, "corruption-found", standbys[0])?;

    // As when a truncated file has grown again.
    open(&cluster, standbys[1], "cold")?.write_all_at(&[0; 8192], 8192)?;
    // The standbys have this table only in their buffers.
    cluster.sql(
        primary,
        "CREATE TABLE new WITH (autovacuum_enabled = off) AS TABLE cold",
    )?;
    cluster.sql(primary, "CHECKPOINT")?;
    for standby in &standbys {
        wait_text("1000", || {
            Ok(cluster.sql(*standby, "SELECT count(*) FROM new")?.concat())
        })?;
    }
    open(&cluster, primary, "new")?.set_len(0)?;
    let results = scrub(&cluster, &[])?;
    ensure!(
        results == (Some(8), vec!["corrupt".into(); 3]),
        "{results:?}"
    );
    // Until its finding is reported, the primary looks like the better source.
    wait_event(&cluster, "corruption-found", primary)?;
    // Each finding starts a scrub on the other members. One that has read the zeroed page would
    // take the change below for a write by PostgreSQL, so let them finish.
    wait_event(&cluster, "corruption-found", standbys[1])?;
    ensure!(scrub(&cluster, &[])? == results);
    damage_page(&cluster, standbys[1])?;
    damage_page(&cluster, standbys[0])?;
    let (_, messages) = back_up()?;
    ensure!(messages.contains("relation public.cold"), "{messages}");
    cluster.ctl(&["snapshot", "create", "--plain"])?;
    wait_text("completed", || cluster.ctl(&["snapshot", "list"]))?;
    cluster.finish_with(&["data-integrity"])
}

#[test]
fn files_that_differ_under_load_and_lag_are_not_findings() -> Result<()> {
    const CHURN: [&str; 10] = [
        "INSERT INTO churn SELECT generate_series(1, 5000)",
        "CREATE INDEX CONCURRENTLY by_hash ON churn USING hash (i)",
        "COPY churn FROM PROGRAM 'seq 20000'",
        "CHECKPOINT",
        "DELETE FROM churn",
        "VACUUM churn",
        "BEGIN; CREATE TABLE aborted AS TABLE cold; CHECKPOINT; ROLLBACK",
        "DROP INDEX by_hash",
        "VACUUM FULL cold",
        "TRUNCATE churn",
    ];
    let cluster = ClusterBuilder::new("scrub-churn").start()?;
    let primary = create_cold_table(&cluster)?;
    cluster.sql(
        primary,
        "CREATE TABLE churn AS TABLE cold; CREATE UNLOGGED TABLE scratch AS TABLE cold",
    )?;
    flush(&cluster, primary)?;
    set(&cluster, &["scrub_rate=1GB"])?;
    let lagging = (primary + 1) % 3;
    cluster.sql(lagging, "SELECT pg_wal_replay_pause()")?;
    std::thread::scope(|scope| {
        let scrubs = scope.spawn(|| (0..5).try_for_each(|_| cluster.ctl(&["scrub"]).map(drop)));
        while !scrubs.is_finished() {
            for statement in CHURN {
                cluster.sql(primary, statement)?;
            }
        }
        scrubs.join().expect("no panic")
    })?;
    cluster.sql(lagging, "SELECT pg_wal_replay_resume()")?;
    cluster.finish()
}
