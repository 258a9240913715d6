//! Standbys that accept no connections, or whose replay is blocked, still take over.

use anyhow::{Result, ensure};
use cluster_tests::{ClusterBuilder, WAIT_TIMEOUT};

use super::{Session, diverge_and_rewind, exhaust_connections, others, wait_replayed, wait_status};

/// A prepared transaction survives promotions, so hot standby stays closed until it is committed.
#[test]
fn standbys_without_hot_standby_are_promoted_and_rewound() -> Result<()> {
    let wanted = ClusterBuilder::new("closed-standbys").mode("sync");
    let mut cluster = wanted
        .setting("parameters.max_prepared_transactions = \"2\"")
        .start()?;
    let first = cluster.wait_synchronous(1, 2, WAIT_TIMEOUT)?;
    let session = Session::open(&cluster, first, "postgres")?;
    session.run(&cluster, "CREATE TABLE t (i int)")?;
    let savepoints = "SAVEPOINT s; INSERT INTO t VALUES (1);".repeat(70);
    session.run(
        &cluster,
        &format!("BEGIN; {savepoints} PREPARE TRANSACTION 'p'"),
    )?;
    session.run(&cluster, "CHECKPOINT")?;
    wait_replayed(&cluster, &session)?;
    for standby in others(first) {
        cluster.sql(standby, "CHECKPOINT")?;
    }
    for member in &mut cluster.members {
        member.kill_host()?;
    }
    cluster.start_all()?;

    let second = cluster.wait_primary(WAIT_TIMEOUT)?;
    let session = Session::open(&cluster, second, "postgres")?;
    let both_synchronous = "SELECT count(*) = 2 FROM pg_stat_replication WHERE sync_priority > 0";
    session.wait_true(&cluster, both_synchronous)?;
    session.run(&cluster, "INSERT INTO t VALUES (2)")?;
    wait_status(&cluster, "57P03", true)?;
    for standby in others(second) {
        ensure!(cluster.get(standby, "/replica")?.status == 503);
    }

    let third = diverge_and_rewind(&mut cluster, second, &session)?;
    cluster.sql(third, "COMMIT PREPARED 'p'")?;
    cluster.sql(third, "CHECKPOINT")?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    for member in 0..3 {
        let session = Session::open(&cluster, member, "postgres")?;
        session.wait_true(
            &cluster,
            "SELECT count(*) = 71 AND to_regclass('diverged') IS NULL FROM t",
        )?;
    }
    cluster.finish()
}

/// Blocks replay on both standbys with `reader` and `writer`, then loses the primary.
fn fail_over_blocked(name: &str, reader: &str, writer: &str, is_full: bool) -> Result<()> {
    let mut cluster = ClusterBuilder::new(name)
        .mode("sync")
        .setting("keep_standby_sessions = true")
        .setting("parameters.max_connections = \"15\"")
        .setting("parameters.max_standby_streaming_delay = \"-1\"")
        .start()?;
    let old = cluster.wait_synchronous(1, 2, WAIT_TIMEOUT)?;
    let primary = Session::open(&cluster, old, "postgres")?;
    primary.run(
        &cluster,
        "CREATE TABLE t AS SELECT generate_series(1, 10) i",
    )?;
    primary.run(&cluster, "BEGIN; INSERT INTO t VALUES (0); ROLLBACK")?;
    wait_replayed(&cluster, &primary)?;
    let (mut readers, mut idle) = (Vec::new(), Vec::new());
    for standby in others(old) {
        let session = Session::open(&cluster, standby, "postgres")?;
        session.run(&cluster, reader)?;
        readers.push(session);
        idle.push((standby, Session::open(&cluster, standby, "postgres")?));
    }
    primary.run(&cluster, writer)?;
    primary.run(&cluster, "INSERT INTO t VALUES (11)")?;
    for (standby, session) in &idle {
        let is_blocked = "SELECT wait_event_type IN ('Lock', 'BufferPin') FROM pg_stat_activity \
                          WHERE backend_type = 'startup'";
        session.wait_true(&cluster, is_blocked)?;
        if is_full {
            readers.extend(exhaust_connections(&mut cluster, *standby)?);
        }
    }
    cluster.members[old].kill_host()?;
    let new = cluster.wait_other_primary(old, WAIT_TIMEOUT)?;
    ensure!(cluster.sql(new, "SELECT count(*) FROM t")? == ["11"]);
    cluster.sql(new, "INSERT INTO t VALUES (12)")?;
    if !is_full {
        for (_, session) in &idle {
            session.run(&cluster, "SELECT 'an idle session is kept'")?;
        }
    }
    // The readers still block the other standby.
    cluster.finish_with(&["postgres", "sql-access"])
}

#[test]
fn a_buffer_pin_on_every_standby_does_not_block_a_failover() -> Result<()> {
    let cursor = "BEGIN; DECLARE c CURSOR FOR SELECT * FROM t; FETCH c";
    fail_over_blocked("blocked-pin", cursor, "VACUUM t", false)
}

#[test]
fn locked_standbys_without_a_free_connection_do_not_block_a_failover() -> Result<()> {
    fail_over_blocked(
        "blocked-full",
        "BEGIN; TABLE t",
        "BEGIN; LOCK t; COMMIT",
        true,
    )
}
