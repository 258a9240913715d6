//! A server is judged by what a new client gets, although the daemon's open sessions keep working.

use std::fs;
use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, holds_for};

use super::{Session, others, wait_status};
use crate::hosts::eventually;

/// Deletes the server's dynamic shared memory, as logind's `RemoveIPC` does. Test clusters keep it in
/// their data directories.
fn remove_shared_memory(cluster: &Cluster, member: usize) -> Result<()> {
    for file in fs::read_dir(cluster.members[member].data_dir().join("pg_dynshmem"))? {
        fs::remove_file(file?.path())?;
    }
    ensure!(
        cluster.sql(member, "SELECT 1").is_err(),
        "logins still work"
    );
    Ok(())
}

fn wait_check(cluster: &Cluster, member: usize, path: &str, status: u16) -> Result<()> {
    eventually(&format!("{path} returns {status}"), || {
        ensure!(cluster.get(member, path)?.status == status);
        Ok(())
    })
}

#[test]
fn servers_that_fail_every_login_are_replaced_or_restarted() -> Result<()> {
    let cluster = ClusterBuilder::new("no-shm").mode("sync").start()?;
    let old = cluster.wait_synchronous(1, 2, WAIT_TIMEOUT)?;
    remove_shared_memory(&cluster, old)?;
    let new = cluster.wait_other_primary(old, WAIT_TIMEOUT)?;
    cluster.sql(new, "CREATE TABLE t ()")?;
    cluster.wait_replicating(2 * WAIT_TIMEOUT)?;
    cluster.wait_healthy()?;

    for member in 0..3 {
        remove_shared_memory(&cluster, member)?;
    }
    wait_check(&cluster, new, "/primary", 503)?;
    wait_status(&cluster, "could not open shared memory segment", true)?;
    // A restart repairs the former primary, which is promoted again if no standby can catch up.
    eventually("a new client commits", || {
        let last = cluster.wait_primary(2 * WAIT_TIMEOUT)?;
        cluster.sql(last, "INSERT INTO t DEFAULT VALUES").map(drop)
    })?;
    cluster.wait_replicating(2 * WAIT_TIMEOUT)?;
    cluster.finish()
}

/// The damage is the same on every member, as after the update of an extension's package.
#[test]
fn a_broken_maintenance_database_stops_no_other() -> Result<()> {
    let mut cluster = ClusterBuilder::new("broken-db").mode("sync").start()?;
    let old = cluster.wait_synchronous(1, 2, WAIT_TIMEOUT)?;
    cluster.sql(old, "CREATE DATABASE shop")?;
    let shop = Session::open(&cluster, old, "shop")?;
    super::wait_replayed(&cluster, &shop)?;
    let path =
        "SELECT 'base/' || oid || '/pg_filenode.map' FROM pg_database WHERE datname = 'postgres'";
    let path = shop.run(&cluster, path)?.concat();
    let move_all = |cluster: &Cluster, from: &str, to: &str| {
        let mut directories = cluster.members.iter().map(|it| it.data_dir());
        directories.try_for_each(|it| fs::rename(it.join(from), it.join(to)))
    };
    move_all(&cluster, &path, "hidden")?;
    wait_status(&cluster, "sessions in the database postgres fail", true)?;
    holds_for("the primary commits", Duration::from_secs(8), || {
        let committed = shop.run(&cluster, "SELECT txid_current()");
        committed.map(drop).map_err(|error| error.to_string())
    })?;

    for member in others(old) {
        cluster.members[member].kill_host()?;
        cluster.members[member].start()?;
        wait_check(&cluster, member, "/quorum", 200)?;
    }
    cluster.members[old].kill_host()?;
    let new = cluster.wait_other_primary(old, WAIT_TIMEOUT)?;
    cluster.sql_in(new, "shop", "CREATE TABLE t ()")?;

    move_all(&cluster, "hidden", &path)?;
    cluster.members[old].start()?;
    cluster.wait_replicating(2 * WAIT_TIMEOUT)?;
    cluster.finish()
}

#[test]
fn a_standby_that_is_cut_off_or_delayed_gets_no_readers() -> Result<()> {
    let cluster = ClusterBuilder::new("stale-reads").mode("sync").start()?;
    let [standby, _] = others(cluster.wait_synchronous(1, 2, WAIT_TIMEOUT)?);
    wait_check(&cluster, standby, "/quorum", 200)?;
    cluster.isolate(standby)?;
    for path in ["/quorum", "/read-only-quorum", "/replica", "/read-only"] {
        wait_check(&cluster, standby, path, 503)?;
    }
    ensure!(cluster.get(standby, "/health")?.status == 200);
    cluster.members[standby].heal()?;
    wait_check(&cluster, standby, "/replica", 200)?;

    let name = cluster.members[standby].name.as_str();
    for (setting, status) in [("apply_delay=4h", 503), ("noloadbalance=false", 200)] {
        cluster.ctl(&["settings", "set", "--member", name, setting, "--yes"])?;
        wait_check(&cluster, standby, "/replica", status)?;
    }
    cluster.finish()
}

#[test]
fn a_library_that_one_database_preloads_moves_the_primary_that_lacks_it() -> Result<()> {
    let cluster = ClusterBuilder::new("db-library").mode("sync").start()?;
    let old = cluster.wait_synchronous(1, 2, WAIT_TIMEOUT)?;
    let libdir = "SELECT setting FROM pg_config WHERE name = 'PKGLIBDIR'";
    let source = format!("{}/fuzzystrmatch.so", cluster.sql(old, libdir)?.concat());
    // The path is relative to the data directory, so each member has its own file.
    let library = |member: usize| cluster.members[member].data_dir().join("../own.so");
    for member in 0..3 {
        fs::copy(&source, library(member))?;
    }
    cluster.sql(old, "CREATE DATABASE shop")?;
    cluster.sql(
        old,
        "ALTER DATABASE shop SET session_preload_libraries = '../own'",
    )?;
    cluster.sql_in(old, "shop", "CREATE TABLE t ()")?;

    fs::remove_file(library(old))?;
    let new = cluster.wait_other_primary(old, WAIT_TIMEOUT)?;
    cluster.sql_in(new, "shop", "DROP TABLE t")?;
    cluster.wait_streaming(2, WAIT_TIMEOUT)?;
    wait_check(&cluster, old, "/replica", 503)?;
    fs::copy(&source, library(old))?;
    wait_check(&cluster, old, "/replica", 200)?;
    cluster.finish()
}

#[test]
fn creating_and_dropping_databases_disturbs_nothing() -> Result<()> {
    let cluster = ClusterBuilder::new("db-churn").start()?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let member = &cluster.members[primary];
    let mule = "CREATE DATABASE mule ENCODING 'MULE_INTERNAL' LOCALE 'C' TEMPLATE template0";
    cluster.sql(primary, mule)?;
    let before = fs::read_to_string(member.log())?.len();
    for (statement, exists) in [("CREATE DATABASE x", true), ("DROP DATABASE x", false)].repeat(10)
    {
        cluster.sql(primary, statement)?;
        eventually("the daemon has noted the change", || {
            let noted = fs::read_to_string(member.state_dir().join("postgres/databases.json"))?;
            ensure!(noted.contains("\"x\"") == exists, "{noted}");
            Ok(())
        })?;
    }
    // A primary that is only slow gets 1.5 s before it counts as unresponsive.
    let log = fs::read_to_string(member.log())?;
    let silences = log[before..].split("is not responding (for ").skip(1);
    let mut silences = silences.filter_map(|rest| rest.split(' ').next()?.parse::<u64>().ok());
    ensure!(silences.all(|ms| ms >= 1500), "{}", &log[before..]);
    ensure!(!log.contains("database-logins"), "{log}");
    cluster.finish()
}

#[test]
fn databases_that_cannot_be_tested_are_unknown() -> Result<()> {
    let cluster = ClusterBuilder::new("untested-db").members(1, 0).start()?;
    let primary = cluster.wait_primary(WAIT_TIMEOUT)?;
    let rename = |from: &str, to: &str| {
        let statement = format!("ALTER FUNCTION pg_catalog.{from} RENAME TO {to}");
        cluster.sql(primary, &statement)
    };
    rename("pg_encoding_to_char", "hidden")?;
    // Renaming a built-in function invalidates no prepared statement, but a new schema does.
    cluster.sql(primary, "CREATE SCHEMA invalidation")?;
    let unknown = "The database-logins check has no recent result";
    wait_status(&cluster, unknown, true)?;
    rename("hidden", "pg_encoding_to_char")?;
    wait_status(&cluster, unknown, false)?;
    cluster.finish()
}
