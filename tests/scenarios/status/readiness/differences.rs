//! Hosts that differ in their libraries and configuration.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_tests::cluster::member::POSTGRES_PORT;
use cluster_tests::{ClusterBuilder, Cut, WAIT_TIMEOUT, wait_until};

use super::{ctl, eventually, wait_check};
use crate::hosts::wait_sql;

const HOOK: &str = "[callbacks.on_start]\ncommand = [\"/bin/true\"]\n";
const DEPENDENCIES: &str = "database-dependencies";

#[test]
fn a_database_without_its_directory_is_reported() -> Result<()> {
    let cluster = ClusterBuilder::new("database-directory").start()?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let standby = (primary + 1) % 3;
    cluster.sql(primary, "CREATE DATABASE shop")?;
    let query = "SELECT oid::text FROM pg_database WHERE datname = 'shop'";
    let oid = cluster.sql(primary, query)?.concat();
    // Nothing writes to the directory after this.
    cluster.sql(primary, "CHECKPOINT")?;
    // A database that was never inspected is reported for any failed login.
    let is_inspected = "SELECT (sessions > 0)::text FROM pg_stat_database WHERE datname = 'shop'";
    for member in [primary, standby] {
        wait_sql(&cluster, member, is_inspected, "true")?;
    }
    let path = format!("base/{oid}");
    // Otherwise the primary would move.
    cluster.ctl(&["pause", "--yes"])?;
    for member in [primary, standby].map(|index| &cluster.members[index]) {
        wait_check(&cluster, &member.name, DEPENDENCIES, "passed", "")?;
        let (directory, removed) = (member.data_dir().join(&path), member.volume().join(&oid));
        fs::rename(&directory, &removed)?;
        wait_check(&cluster, &member.name, DEPENDENCIES, "failed", &path)?;
        fs::rename(&removed, &directory)?;
        wait_check(&cluster, &member.name, DEPENDENCIES, "passed", "")?;
    }
    cluster.ctl(&["resume"])?;
    cluster.finish()
}

#[test]
fn a_primary_that_cannot_checkpoint_is_switched_over_and_reinitialized() -> Result<()> {
    let cluster = ClusterBuilder::new("failed-checkpoint").start()?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let old = &cluster.members[primary];
    cluster.sql(primary, "CREATE DATABASE shop")?;
    let query = "SELECT oid::text FROM pg_database WHERE datname = 'shop'";
    let oid = cluster.sql(primary, query)?.concat();
    let writers = cluster.start_writers(2)?;
    // The new database's pages are still in shared buffers, so every checkpoint now fails.
    let directory = old.data_dir().join("base").join(&oid);
    fs::rename(directory, old.volume().join(&oid))?;
    ensure!(cluster.sql(primary, "CHECKPOINT").is_err());

    cluster.wait_other_primary(primary, WAIT_TIMEOUT)?;
    let history = cluster.ctl(&["history", "-v"])?;
    ensure!(history.contains("database-logins"), "{history}");
    cluster.ctl(&["reinit", &old.name, "--yes"])?;
    let successor = cluster.wait_replicating(WAIT_TIMEOUT)?;
    ensure!(successor != primary);
    let lost = cluster.missing(successor, &writers.stop())?;
    ensure!(lost.is_empty(), "acknowledged rows are lost: {lost:?}");
    wait_check(&cluster, &old.name, DEPENDENCIES, "passed", "")?;
    cluster.finish()
}

#[test]
fn failing_checkpoints_degrade_the_cluster_until_one_completes() -> Result<()> {
    const TIMEOUT: Duration = Duration::from_secs(30);
    let cluster = ClusterBuilder::new("overdue-checkpoint").start()?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let member = &cluster.members[primary];
    cluster.sql(primary, "CHECKPOINT")?;
    cluster.sql(primary, "CREATE TABLE orders (id int)")?;
    let path = cluster.sql(primary, "SELECT pg_relation_filepath('orders')")?;
    let file = member.data_dir().join(path.concat());
    // The page is dirty before the file becomes unwritable.
    cluster.sql(primary, "INSERT INTO orders VALUES (1)")?;
    fs::set_permissions(&file, Permissions::from_mode(0o000))?;
    ensure!(cluster.sql(primary, "CHECKPOINT").is_err());
    let setting = format!("parameters.checkpoint_timeout={}s", TIMEOUT.as_secs());
    cluster.ctl(&["settings", "set", &setting, "--yes"])?;

    let failure = format!("{}\tcheckpoints\tfailed\tno checkpoint", member.name);
    wait_until("the check fails", TIMEOUT * 3 + WAIT_TIMEOUT, || {
        let ended = ctl(&cluster, &["doctor", "-o", "tsv"]).map_err(|it| it.to_string())?;
        let is_reported = ended.code == Some(8) && ended.stdout.contains(&failure);
        is_reported.then_some(()).ok_or(ended.stdout)
    })?;
    let status = ctl(&cluster, &["status"])?.stdout;
    ensure!(status.contains("DEGRADED"), "{status}");
    ensure!(cluster.wait_replicating(WAIT_TIMEOUT)? == primary);

    fs::set_permissions(&file, Permissions::from_mode(0o600))?;
    eventually("the check passes", || cluster.ctl(&["doctor"]))?;
    cluster.finish()
}

#[test]
fn checkpoints_that_cannot_be_read_are_unknown() -> Result<()> {
    let cluster = ClusterBuilder::new("unread-checkpoint")
        .members(1, 0)
        .start()?;
    let primary = cluster.wait_primary(WAIT_TIMEOUT)?;
    let rename = |from: &str, to: &str| {
        cluster.sql(
            primary,
            &format!("ALTER FUNCTION pg_catalog.{from} RENAME TO {to}"),
        )
    };
    rename("pg_control_checkpoint", "hidden")?;
    // Renaming a built-in function invalidates no prepared statement, but a new schema does.
    cluster.sql(primary, "CREATE SCHEMA invalidation")?;
    let unknown = format!("{}\tcheckpoints\tunknown\t", cluster.members[primary].name);
    let wait_unknown = |is_wanted: bool| {
        eventually("the result of the check", || {
            let ended = ctl(&cluster, &["doctor", "-o", "tsv"])?;
            ensure!(ended.stdout.contains(&unknown) == is_wanted, "{ended:?}");
            Ok(())
        })
    };
    wait_unknown(true)?;
    rename("hidden", "pg_control_checkpoint")?;
    wait_unknown(false)?;
    cluster.finish()
}

#[test]
fn a_host_that_differs_is_reported_and_avoided() -> Result<()> {
    let cluster = ClusterBuilder::new("differences").config(HOOK).start()?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let (limited, other) = ((primary + 1) % 3, (primary + 2) % 3);
    let name = cluster.members[limited].name.as_str();
    cluster.ctl(&[
        "settings",
        "set",
        "failover_priority=9",
        "--member",
        name,
        "--yes",
    ])?;
    wait_check(&cluster, name, DEPENDENCIES, "passed", "")?;

    // The path is relative to the data directory, so each member has its own file.
    let libdir = cluster
        .sql(
            primary,
            "SELECT setting FROM pg_config WHERE name = 'PKGLIBDIR'",
        )?
        .concat();
    let install = |member: usize| {
        fs::copy(
            format!("{libdir}/fuzzystrmatch.so"),
            cluster.members[member].data_dir().join("../sound.so"),
        )
    };
    install(primary)?;
    install(other)?;
    cluster.sql(
        primary,
        "CREATE FUNCTION soundex(text) RETURNS text LANGUAGE c AS '../sound'",
    )?;
    wait_check(
        &cluster,
        name,
        DEPENDENCIES,
        "failed",
        "database postgres needs library ../sound",
    )?;
    let plan = cluster.ctl(&["switchover", "--dry-run"])?;
    ensure!(
        plan.contains(&format!(
            "{} would become primary",
            cluster.members[other].name
        )),
        "{plan}"
    );
    let plan = cluster.ctl(&["switchover", "--dry-run", "--to", name])?;
    ensure!(plan.contains("../sound"), "{plan}");
    cluster.sql(primary, "CREATE DATABASE shop TEMPLATE template1")?;
    install(limited)?;
    wait_check(&cluster, name, DEPENDENCIES, "passed", "")?;
    cluster.sql(primary, "DROP DATABASE shop")?;

    cluster.edit_config(limited, HOOK, "")?;
    cluster.ctl(&["reload", name])?;
    wait_check(
        &cluster,
        name,
        "host-differences",
        "warning",
        "callbacks.on_start is missing",
    )?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    let moved = ctl(&cluster, &["switchover", "--to", name, "--yes"])?;
    ensure!(
        moved.code == Some(0) && moved.stderr.contains("callbacks.on_start"),
        "{moved:?}"
    );
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    wait_check(
        &cluster,
        name,
        "host-differences",
        "warning",
        "callbacks.on_start is missing",
    )?;
    cluster.finish_with(&["host-differences"])
}

#[test]
fn the_better_candidate_gets_the_commits_that_only_a_limited_standby_has() -> Result<()> {
    let builder = ClusterBuilder::new("better-behind").mode("sync");
    let mut cluster = builder.config(HOOK).start()?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let (limited, better) = ((primary + 1) % 3, (primary + 2) % 3);
    let name = cluster.members[limited].name.clone();
    cluster.edit_config(limited, HOOK, "")?;
    cluster.ctl(&["reload", &name])?;
    wait_check(&cluster, &name, "host-differences", "warning", "on_start")?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;

    let address = cluster.members[primary].host.address.clone();
    cluster.members[better].cut(&Cut::PeersPort(vec![address], POSTGRES_PORT))?;
    cluster.sql(primary, "CREATE TABLE late AS SELECT 42 AS i")?;
    cluster.members[primary].kill_host()?;
    let new = cluster.wait_other_primary(primary, WAIT_TIMEOUT)?;
    ensure!(new == better, "{}", cluster.status()?);
    ensure!(cluster.sql(new, "SELECT i FROM late")? == ["42"]);
    cluster.finish_with(&["host-differences"])
}
