//! Gaps, timelines, raised limits and unusual transactions.

use std::path::Path;

use anyhow::{Result, ensure};
use cluster_tests::{ClusterBuilder, WAIT_TIMEOUT, wait_until};

use super::{ROWS, Site, refusal, word_after};

#[test]
fn a_gap_is_refused_with_the_last_reachable_time() -> Result<()> {
    let site = Site::backed_up(ClusterBuilder::new("gap"))?;
    let before = site.insert(1)?;
    site.insert(2)?;
    site.0.wait_archived()?;
    let lost = site.current_segment()?;
    site.insert(3)?;
    site.0.wait_archived()?;
    let after = site.insert(4)?;
    let lsn = site.sql("SELECT pg_create_restore_point('after')")?;
    site.0.wait_archived()?;
    std::fs::remove_dir_all(&lost)?;

    let name = lost.file_name().unwrap().to_string_lossy();
    refusal(site.tool("audit", &[]), &name)?;
    let gap = format!("starting at {name}");
    for target in [["--to", &after], ["--lsn", &lsn], ["--name", "after"]] {
        refusal(site.restored(&target, ROWS), &gap)?;
    }
    refusal(site.0.ctl(&["restore", "--latest", "--yes"]), &gap)?;
    let message = refusal(site.restored(&["--latest"], ROWS), &gap)?;
    let reachable = word_after(&message, "last reachable time is ")?;
    assert_eq!(site.restored(&["--to", reachable], ROWS)?, "1,2");
    assert_eq!(site.restored(&["--stop-at-gap"], ROWS)?, "1,2");
    assert_eq!(site.restored(&["--to", &before], ROWS)?, "1");
    site.0.finish_with(&["wal-gap"])
}

#[test]
fn the_target_selects_a_timeline_that_an_earlier_restore_abandoned() -> Result<()> {
    let site = Site::backed_up(ClusterBuilder::new("abandoned"))?;
    let restore = |time: &str| {
        site.insert(99)?;
        site.0.wait_archived()?;
        // This commit is in a segment that PostgreSQL never archives.
        site.insert(100)?;
        site.0.ctl(&["restore", "--to", time, "--yes"])?;
        site.0.ctl(&["restore", "confirm", "--yes"])?;
        site.sql(ROWS)
    };
    let (first, second) = (site.insert(1)?, site.insert(2)?);
    let lsn =
        site.sql("SELECT pg_create_restore_point('old'); SELECT pg_create_restore_point('both')")?;
    assert_eq!(restore(&first)?, "1");
    let third = site.insert(3)?;
    site.sql("SELECT pg_create_restore_point('both')")?;
    site.0.ctl(&["backup", "create"])?;
    site.0.wait_archived()?;
    assert_eq!(site.restored(&["--name", "old"], ROWS)?, "1,2");
    assert_eq!(site.restored(&["--name", "both"], ROWS)?, "1,3");
    let plan = site.0.ctl(&["restore", "--lsn", &lsn, "--dry-run"])?;
    let timeline = word_after(&plan, "also on abandoned timeline ")?;
    assert_eq!(
        site.restored(&["--lsn", &lsn, "--timeline", timeline], ROWS)?,
        "1,2"
    );
    assert_eq!(
        site.restored(&["--timeline", timeline], ROWS)?,
        "1,2,99,100"
    );
    assert_eq!(restore(&second)?, "1,2");
    assert_eq!(site.restored(&["--to", &third], ROWS)?, "1,3");
    site.0.finish()
}

#[test]
fn raised_limits_and_two_phase_commits_on_15() -> Result<()> {
    raised_limits_and_two_phase_commits(15)
}

#[test]
fn raised_limits_and_two_phase_commits_on_18() -> Result<()> {
    raised_limits_and_two_phase_commits(18)
}

fn raised_limits_and_two_phase_commits(major: u32) -> Result<()> {
    let site = Site::backed_up(ClusterBuilder::new("raised").major(major))?;
    let limits = [
        "parameters.max_prepared_transactions=7",
        "parameters.max_locks_per_transaction=200",
    ];
    site.0
        .ctl(&[&["settings", "set", "--yes"], &limits[..]].concat())?;
    site.wait_true(
        "SELECT count(*) = 2 FROM pg_file_settings WHERE (name, setting) IN \
        (('max_prepared_transactions', '7'), ('max_locks_per_transaction', '200'))",
    )?;
    site.0.ctl(&["restart", "m1", "--yes"])?;
    // Its commit record has every optional part before the XID.
    let xid = site.sql(
        "BEGIN; SAVEPOINT s; INSERT INTO kept VALUES (1); CREATE TABLE t (); DROP TABLE t; \
         SELECT txid_current(); PREPARE TRANSACTION 'a'",
    )?;
    let pending = site.insert(2)?;
    site.sql("COMMIT PREPARED 'a'")?;
    site.insert(3)?;
    site.sql("BEGIN; LOCK kept; PREPARE TRANSACTION 'forgotten'")?;
    site.0.wait_archived()?;

    assert_eq!(site.restored(&["--xid", &xid], ROWS)?, "1,2");
    let report = site.verify()?;
    ensure!(report.contains("pg_amcheck: every"), "{report}");

    let data = site.directory("by-hand")?.display().to_string();
    site.tool("restore", &["--into", &data, "--to", &pending])?;
    site.run(
        "pg_ctl",
        &["-D", &data, "-l", &format!("{data}/log"), "start"],
    )?;
    let query = |sql| site.run("psql", &["-h", &data, "-XAtc", sql]);
    wait_until("the target", WAIT_TIMEOUT, || {
        match query("SELECT pg_is_wal_replay_paused()") {
            Ok(paused) if paused == "t" => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })?;
    assert_eq!(query(ROWS)?, "2");
    site.run("pg_ctl", &["-D", &data, "stop"])?;

    site.0.ctl(&["restore", "--xid", &xid, "--yes"])?;
    assert_eq!(site.sql(ROWS)?, "1,2");
    site.0.finish()
}

#[test]
fn dropped_databases_and_tables_are_usable_just_before_the_drop() -> Result<()> {
    const USABLE: &str =
        "SELECT count(*) FROM pg_database WHERE datname LIKE 'app_' AND datconnlimit = -1";
    let site = Site::backed_up(
        ClusterBuilder::new("dropped").setting("parameters.wal_compression = \"pglz\""),
    )?;
    site.sql("CREATE DATABASE app1 STRATEGY file_copy")?;
    site.sql("CREATE DATABASE app2 STRATEGY file_copy")?;
    let time = site.insert(1)?;
    let lsn = site.sql("SELECT pg_current_wal_insert_lsn()")?;
    site.sql("DROP DATABASE app1")?;

    // A stopped checkpointer holds the next drop between its first step and its commit.
    let pid = site.sql("SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'")?;
    let pid = nix::unistd::Pid::from_raw(pid.parse()?);
    site.sql("CREATE EXTENSION dblink; CHECKPOINT")?;
    let own = site.own_conninfo();
    nix::sys::signal::kill(pid, nix::sys::signal::SIGSTOP)?;
    site.sql(&format!("SELECT dblink_connect('c', '{own} options=-cclient_connection_check_interval=0'); SELECT dblink_send_query('c', 'DROP DATABASE app2')"))?;
    site.wait_true(&format!("SELECT ({USABLE}) = 0"))?;
    let during = site.insert(2)?;
    nix::sys::signal::kill(pid, nix::sys::signal::SIGCONT)?;
    site.wait_true("SELECT count(*) = 0 FROM pg_database WHERE datname = 'app2'")?;
    let before_table = site.insert(3)?;
    site.sql("DROP TABLE kept")?;
    site.0.wait_archived()?;

    assert_eq!(site.restored(&["--to", &time], USABLE)?, "2");
    assert_eq!(site.restored(&["--lsn", &lsn], USABLE)?, "2");
    let message = refusal(site.restored(&["--to", &during], USABLE), "DROP DATABASE")?;
    assert_eq!(
        site.restored(&["--lsn", word_after(&message, "--lsn ")?], USABLE)?,
        "1"
    );
    let unlocked = format!("SET lock_timeout = '1s'; {ROWS}");
    assert_eq!(site.restored(&["--to", &before_table], &unlocked)?, "1,2,3");
    site.0.finish()
}

fn damage(segment: &Path) -> Result<()> {
    for object in std::fs::read_dir(segment)? {
        std::fs::write(object?.path(), "damaged")?;
    }
    Ok(())
}

#[test]
fn damaged_wal_prevents_only_the_restores_that_need_it() -> Result<()> {
    let site = Site::backed_up(ClusterBuilder::new("damaged-wal"))?;
    let before = site.insert(1)?;
    let xid = site.sql("INSERT INTO kept VALUES (2) RETURNING txid_current()")?;
    // An LSN target includes the record that starts there.
    let lsn = site.sql("SELECT pg_current_wal_insert_lsn()")?;
    site.sql("SELECT pg_create_restore_point('point')")?;
    // PostgreSQL reads ahead of the target into this record, which ends in the next segment.
    site.sql("SELECT pg_logical_emit_message(true, '', repeat('x', 16 << 20))")?;
    let (mut segments, mut after) = (Vec::new(), String::new());
    for n in 3..9 {
        segments.push(site.current_segment()?);
        after = site.insert(n)?;
        site.0.wait_archived()?;
    }
    segments.iter().try_for_each(|segment| damage(segment))?;
    assert_eq!(site.restored(&["--to", &before], ROWS)?, "1");
    assert_eq!(site.restored(&["--lsn", &lsn], ROWS)?, "1,2");
    assert_eq!(site.restored(&["--name", "point"], ROWS)?, "1,2");
    refusal(site.restored(&["--to", &after], ROWS), "could not read")?;
    refusal(site.restored(&["--latest"], ROWS), "could not read")?;
    std::fs::remove_dir_all(site.directory("restored/copy")?)?;

    // The search starts at the newest backup.
    site.0.ctl(&["backup", "create"])?;
    let lost = site.sql("INSERT INTO kept VALUES (9) RETURNING txid_current()")?;
    let segment = site.current_segment()?;
    site.0.wait_archived()?;
    damage(&segment)?;
    refusal(site.restored(&["--xid", &lost], ROWS), "could not read")?;
    refusal(site.restored(&["--name", "point"], ROWS), "--backup")?;
    site.0.ctl(&["restore", "--xid", &xid, "--yes"])?;
    assert_eq!(site.sql(ROWS)?, "1,2");

    // The first segment of the new timeline.
    let (later, segment) = (site.insert(10)?, site.current_segment()?);
    refusal(site.restored(&["--to", &later], ROWS), "after the end")?;
    site.0.wait_archived()?;
    damage(&segment)?;
    assert_eq!(site.restored(&["--to", &before], ROWS)?, "1");
    let name = segment.file_name().unwrap().to_string_lossy();
    refusal(
        site.restored(&["--to", &later], ROWS),
        &format!("could not read WAL segment {name}"),
    )?;
    site.0.finish_with(&["wal-gap"])
}

#[test]
fn wal_pruned_between_a_full_and_an_incremental_backup_is_not_a_gap() -> Result<()> {
    let site = Site::backed_up(ClusterBuilder::new("pruned").major(18))?;
    site.0
        .ctl(&["settings", "set", "--yes", "incrementals=1"])?;
    let mut time = String::new();
    for n in 1..4 {
        time = site.insert(n)?;
        site.sql(&format!("SELECT pg_create_restore_point('p{n}')"))?;
        site.0.wait_archived()?;
    }
    site.0.ctl(&["backup", "create"])?;
    site.insert(4)?;
    let segment = site.current_segment()?;
    site.0.wait_archived()?;
    site.tool("prune", &["--keep-window=0s", "--keep-at-least=1", "--yes"])?;
    site.tool("audit", &[])?;
    refusal(site.restored(&["--to", &time], ROWS), "was pruned")?;
    refusal(site.restored(&["--name", "p3"], ROWS), "was pruned")?;
    site.insert(5)?;
    site.0.wait_archived()?;
    std::fs::remove_dir_all(&segment)?;
    refusal(
        site.tool("audit", &[]),
        &segment.file_name().unwrap().to_string_lossy(),
    )?;
    site.0.finish_with(&["wal-gap"])
}

#[test]
fn damage_that_only_replay_meets_fails_the_audit() -> Result<()> {
    let site = Site::backed_up(ClusterBuilder::new("replayed"))?;
    site.0.wait_archived()?;
    site.insert(0)?;
    let segment = site.current_segment()?;
    for n in 1..4 {
        site.insert(n)?;
        site.0.wait_archived()?;
    }
    for object in std::fs::read_dir(&segment)? {
        std::fs::write(object?.path(), "not a segment")?;
    }
    site.tool("audit", &[])?;
    refusal(
        site.restored(&["--latest"], ROWS),
        "stopped before the target",
    )?;
    refusal(
        site.tool("audit", &[]),
        &segment.file_name().unwrap().to_string_lossy(),
    )?;
    site.0.finish_with(&["wal-gap"])
}
