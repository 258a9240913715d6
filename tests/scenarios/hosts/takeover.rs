//! A takeover that cannot succeed leaves the old server running.

use anyhow::{Result, ensure};
use cluster_tests::{ClusterBuilder, WAIT_TIMEOUT};

use super::{eventually, wait_sql};
use crate::adoption::takeover::UnmanagedServer;
use crate::backups::job_priority::{ORDINARY, priority_of};

const PARAMETERS: &str = "[postgres.parameters]\n";

#[test]
fn the_report_does_not_claim_to_override_alter_system() -> Result<()> {
    let cluster = ClusterBuilder::new("take-over-altered")
        .members(1, 0)
        .make()?;
    UnmanagedServer::start(&cluster.members[0], &["--data-checksums", "--no-sync"], "")?;
    let own = "work_mem = \"9MB\"\nsynchronous_commit = \"on\"\nlog_min_messages = \"warning\"\n";
    cluster.edit_config(0, PARAMETERS, &format!("{PARAMETERS}{own}"))?;
    let report_with = |name: &str, value: &str| {
        cluster.sql(0, &format!("ALTER SYSTEM SET {name} = '{value}'"))?;
        cluster.sql(0, "SELECT pg_reload_conf()")?;
        let source = format!(
            "SELECT (sourcefile LIKE '%auto.conf')::text FROM pg_settings WHERE name = '{name}'"
        );
        wait_sql(&cluster, 0, &source, "true")?;
        cluster.members[0].run_daemon(&["--take-over", "--dry-run"])
    };

    let (is_possible, report) = report_with("work_mem", "5MB")?;
    ensure!(
        is_possible && report.contains("RESET work_mem") && !report.contains("work_mem = "),
        "{report}"
    );
    let (is_possible, report) = report_with("log_min_messages", "error")?;
    ensure!(
        is_possible && report.contains("RESET log_min_messages") && report.contains("unsafe"),
        "{report}"
    );
    let (is_possible, report) = report_with("synchronous_commit", "local")?;
    ensure!(
        !is_possible && report.contains("RESET synchronous_commit"),
        "{report}"
    );
    cluster.finish()
}

#[test]
fn a_failing_takeover_is_refused_or_rolled_back() -> Result<()> {
    let mut cluster = ClusterBuilder::new("take-over-fails")
        .members(1, 0)
        .make()?;
    cluster.expect_error("the takeover failed");
    let configuration =
        "wal_level = logical\nstatement_timeout = 1h\napp.tenant = 'a'\nlogging_collector = on";
    UnmanagedServer::start(
        &cluster.members[0],
        &["--data-checksums", "--no-sync"],
        configuration,
    )?;
    for (anchor, addition, reason) in [
        (
            PARAMETERS,
            "checkpoint_segments = 3\n",
            "checkpoint_segments",
        ),
        (
            PARAMETERS,
            "shared_preload_libraries = \"uninstalled\"\n",
            "uninstalled",
        ),
        (PARAMETERS, "shared_buffers = \"7TB\"\n", "memory and swap"),
        (
            PARAMETERS,
            "log_directory = \"missing/log\"\n",
            "not writable",
        ),
        (
            "hba = [",
            "\"host all all 10.0.0.0/99 trust\", ",
            "invalid CIDR mask",
        ),
    ] {
        cluster.edit_config(0, anchor, &format!("{anchor}{addition}"))?;
        let (is_possible, output) = cluster.members[0].run_daemon(&["--take-over", "--dry-run"])?;
        ensure!(
            !is_possible && output.contains(reason),
            "{addition}: {output}"
        );
        cluster.edit_config(0, addition, "")?;
    }

    // Only a start on the real data finds that the slot needs a higher wal_level.
    cluster.sql(
        0,
        "SELECT pg_create_logical_replication_slot('consumer', 'pgoutput')",
    )?;
    cluster.sql(0, "ALTER SYSTEM SET archive_command = 'true'")?;
    let lower = "wal_level = \"replica\"\n";
    cluster.edit_config(0, PARAMETERS, &format!("{PARAMETERS}{lower}"))?;
    cluster.members[0].start_with(&["--take-over", "--yes"])?;
    eventually("the rollback", || {
        let log = std::fs::read_to_string(cluster.members[0].log())?;
        ensure!(
            log.contains("old server was restarted") && log.contains("\"consumer\" exists"),
            "{log}"
        );
        Ok(())
    })?;
    // `clusterctl init` learns of the rollback from this file.
    let note = cluster.members[0]
        .state_dir()
        .join("taken-over/rolled-back.txt");
    let cause = std::fs::read_to_string(&note)?;
    ensure!(cause.contains("old server was restarted"), "{cause}");
    let priority = priority_of(cluster.members[0].postmaster_pid()?);
    ensure!(
        priority == Some(ORDINARY),
        "the old server inherited the daemon's priority: {priority:?}"
    );
    cluster.sql(0, "CREATE TABLE written AS SELECT 1 AS n")?;
    wait_sql(&cluster, 0, "SHOW track_counts", "off")?;
    wait_sql(
        &cluster,
        0,
        "SELECT setting FROM pg_file_settings WHERE name = 'archive_command'",
        "true",
    )?;
    // It stays alive if the tests run under systemd.
    if cluster.members[0].is_running() {
        cluster.members[0].kill_daemon()?;
    }

    cluster.edit_config(0, lower, "")?;
    cluster.members[0].start_with(&["--take-over", "--yes"])?;
    cluster.wait_primary(WAIT_TIMEOUT)?;
    wait_sql(&cluster, 0, "SELECT n::text FROM written", "1")?;
    ensure!(!note.exists(), "the note outlived the next start");
    for (name, value) in [
        ("statement_timeout", "1h"),
        ("app.tenant", "a"),
        ("logging_collector", "on"),
    ] {
        wait_sql(&cluster, 0, &format!("SHOW {name}"), value)?;
    }
    cluster.finish()
}
