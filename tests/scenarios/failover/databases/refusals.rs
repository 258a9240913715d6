//! A primary that refuses the daemon's SQL keeps running.

use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_tests::cluster::member::signal;
use cluster_tests::wait::holds_for;
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT};
use nix::sys::signal::Signal;

use super::{Session, exhaust_connections, wait_status};

const END_DAEMON_SESSIONS: &str = "SELECT pg_terminate_backend(pid) FROM pg_stat_get_activity(NULL) WHERE application_name = 'clusterd'";

/// Longer than a primary may be unresponsive.
const BEYOND_LIMIT: Duration = Duration::from_secs(12);

fn keeps_serving(cluster: &Cluster, primary: usize, session: &Session) -> Result<()> {
    holds_for("the primary commits", BEYOND_LIMIT, || {
        let committed = session.run(cluster, "SELECT txid_current()");
        committed.map(drop).map_err(|error| error.to_string())
    })?;
    ensure!(cluster.wait_primary(WAIT_TIMEOUT)? == primary);
    Ok(())
}

#[test]
fn a_primary_that_locks_out_a_restarted_daemon_keeps_serving() -> Result<()> {
    let wanted = ClusterBuilder::new("refusing-primary");
    let mut cluster = wanted
        .setting("parameters.max_connections = \"15\"")
        .start()?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let session = Session::open(&cluster, primary, "postgres")?;

    let pool = exhaust_connections(&mut cluster, primary)?;
    wait_status(&cluster, "53300", true)?;
    keeps_serving(&cluster, primary, &session)?;
    drop(pool);
    wait_status(&cluster, "53300", false)?;

    session.run(&cluster, "ALTER ROLE postgres NOLOGIN")?;
    session.run(&cluster, END_DAEMON_SESSIONS)?;
    wait_status(&cluster, "not permitted to log in", true)?;
    session.run(&cluster, "ALTER ROLE postgres LOGIN")?;
    wait_status(&cluster, "cannot run SQL", false)?;
    ensure!(cluster.wait_replicating(WAIT_TIMEOUT)? == primary);
    cluster.finish()
}

/// Standbys replay the lock, and only a promotion releases it there.
#[test]
fn a_catalog_lock_causes_no_failover_and_prevents_none() -> Result<()> {
    let mut cluster = ClusterBuilder::new("catalog-lock").mode("sync").start()?;
    let old = cluster.wait_synchronous(1, 2, WAIT_TIMEOUT)?;
    let session = Session::open(&cluster, old, "postgres")?;
    session.run(
        &cluster,
        "BEGIN; LOCK pg_authid, pg_database; SELECT pg_switch_wal()",
    )?;
    wait_status(&cluster, "cannot run SQL", true)?;
    session.run(&cluster, END_DAEMON_SESSIONS)?;
    wait_status(&cluster, "waiting for a lock", true)?;
    keeps_serving(&cluster, old, &session)?;

    cluster.members[old].kill_host()?;
    let new = cluster.wait_other_primary(old, WAIT_TIMEOUT)?;
    cluster.sql(new, "CREATE TABLE t ()")?;
    cluster.finish()
}

/// The daemon's sessions are already open, and keep working in both cases.
#[test]
fn a_primary_that_admits_no_new_connection_is_reported_and_replaced_if_it_hangs() -> Result<()> {
    let builder = ClusterBuilder::new("no-connections").mode("sync");
    let cluster = builder.setting("parameters.max_connections = 15").start()?;
    let old = cluster.wait_synchronous(1, 2, WAIT_TIMEOUT)?;
    let opened = std::iter::from_fn(|| Session::open(&cluster, old, "postgres").ok());
    let sessions: Vec<Session> = opened.collect();
    wait_status(&cluster, "refuses new connections", true)?;
    drop(sessions);
    wait_status(&cluster, "refuses new connections", false)?;
    ensure!(cluster.wait_replicating(WAIT_TIMEOUT)? == old);

    signal(cluster.members[old].postmaster_pid()?, Signal::SIGSTOP)?;
    let new = cluster.wait_other_primary(old, WAIT_TIMEOUT)?;
    cluster.sql(new, "CREATE TABLE t ()")?;
    cluster.wait_replicating(2 * WAIT_TIMEOUT)?;
    cluster.finish()
}
