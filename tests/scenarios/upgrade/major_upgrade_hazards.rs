//! Ordinary histories and faults that must not spoil a major upgrade.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use cluster_tests::cluster::host::Host;
use cluster_tests::cluster::member::Member;
use cluster_tests::faults::network::Cut;
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, wait_until};

const UPGRADE: [&str; 4] = ["upgrade", "--to", "18", "--yes"];

/// Runs a script in the data directory, with the old binaries on the `PATH`.
fn sh(member: &Member, script: &str) -> Result<String> {
    let mut shell = member.host.command_as_postgres(Path::new("/bin/sh"));
    let (data, bin) = (member.data_dir(), member.bin.display());
    shell
        .arg("-ec")
        .arg(format!("cd {}; PATH={bin}:$PATH; {script}", data.display()));
    Host::run(shell)
}

fn wait_value(cluster: &Cluster, member: usize, query: &str, value: &str) -> Result<()> {
    wait_until(query, WAIT_TIMEOUT, || match cluster.sql(member, query) {
        Ok(rows) if rows == [value] => Ok(()),
        other => Err(format!("{other:?}")),
    })
}

#[test]
fn a_used_cluster_is_upgraded_whole_and_an_undo_stops_its_subscriptions() -> Result<()> {
    let cluster = ClusterBuilder::new("upgrade-used")
        .major(17)
        .members(2, 1)
        .start()?;
    let former = cluster.wait_replicating(WAIT_TIMEOUT)?;
    for statement in [
        "CREATE TABLE t (i int) PARTITION BY LIST (i); CREATE TABLE rest PARTITION OF t DEFAULT",
        "COPY rest FROM PROGRAM 'seq 100000'",
        "CREATE SUBSCRIPTION s CONNECTION 'host=/nonexistent' PUBLICATION p WITH (connect = false, synchronous_commit = on)",
        "ALTER SUBSCRIPTION s ENABLE",
    ] {
        cluster.sql(former, statement)?;
    }
    cluster.ctl(&["switchover", "--yes"])?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    for member in &cluster.members[..2] {
        sh(
            member,
            "mkdir certs; echo key >certs/server.key; echo ca >postgresql.crt",
        )?;
    }
    let unknown = cluster
        .ctl(&["upgrade", "--to", "99", "--yes"])
        .err()
        .context("accepted")?;
    ensure!(
        format!("{unknown:#}").contains("unsupported"),
        "{unknown:#}"
    );

    // With `--copy`, the former primary links its own files.
    cluster.ctl(&[&UPGRADE[..], &["--copy"]].concat())?;
    for member in [primary, former] {
        wait_value(&cluster, member, "SELECT count(*) FROM t", "100000")?;
        sh(
            &cluster.members[member],
            "test -s certs/server.key -a -s postgresql.crt",
        )?;
    }
    wait_value(
        &cluster,
        primary,
        "SELECT count(*) FROM pg_stats WHERE tablename = 't'",
        "1",
    )?;
    let is_enabled = "SELECT subenabled FROM pg_subscription";
    assert_eq!(cluster.sql(primary, is_enabled)?, ["t"]);
    cluster.ctl(&["upgrade", "undo", "--yes"])?;
    assert_eq!(
        cluster.sql(cluster.wait_primary(WAIT_TIMEOUT)?, is_enabled)?,
        ["f"]
    );
    cluster.finish()
}

#[test]
fn an_undo_finds_binaries_in_any_directory_and_is_refused_without_them() -> Result<()> {
    let builder = ClusterBuilder::new("upgrade-binaries").major(14);
    let mut cluster = builder.members(1, 0).make()?;
    // A path without a version, as that of a build from source. The new version is the distribution's.
    let (link, old) = (cluster.folder.join("pgsql"), cluster.members[0].bin.clone());
    let install = || std::os::unix::fs::symlink(&old, &link);
    install()?;
    cluster.edit_config(0, &old.to_string_lossy(), &link.to_string_lossy())?;
    cluster.start_all()?;
    cluster.wait_healthy()?;
    let packaged = cluster_tests::programs::postgres_bin(None)?;
    let to = packaged.iter().nth_back(1).context("a version")?;
    cluster.ctl(&["upgrade", "--to", &to.to_string_lossy(), "--yes"])?;

    std::fs::remove_file(&link)?;
    crate::hosts::eventually("the refusal", || {
        let undo = format!("{:?}", cluster.ctl(&["upgrade", "undo", "--dry-run"]));
        ensure!(undo.contains("14 is no longer installed"), "{undo}");
        Ok(())
    })?;
    install()?;
    cluster.ctl(&["reload"])?;
    cluster.ctl(&["upgrade", "undo", "--yes"])?;
    let major = "SELECT left(current_setting('server_version'), 2)";
    wait_value(&cluster, 0, major, "14")?;
    cluster.finish()
}

#[test]
fn a_write_or_a_crash_during_pg_upgrade_leaves_one_primary_of_the_old_version() -> Result<()> {
    let mut cluster = ClusterBuilder::new("upgrade-disturbed")
        .major(17)
        .members(1, 0)
        .start()?;
    cluster.sql(0, "CREATE TABLE t (i int)")?;
    let socket = cluster.members[0].state_dir().join("postgres/upgrade");
    let converting = "timeout 100 sh -c 'while test -e standby.signal; do sleep 0.01; done'";
    let in_background = [&UPGRADE[..], &["--no-wait"]].concat();
    cluster.ctl(&in_background)?;
    let insert = format!(
        "psql -h {} -p 50432 -c 'INSERT INTO t VALUES (1)'",
        socket.display()
    );
    sh(
        &cluster.members[0],
        &format!("{converting}; timeout 60 sh -c \"until {insert} 2>/dev/null; do :; done\""),
    )?;
    wait_value(
        &cluster,
        0,
        "SELECT left(current_setting('server_version'), 2)",
        "17",
    )?;
    let status = format!("{:?}", cluster.ctl(&["upgrade", "status"]));
    ensure!(status.contains("a transaction wrote"), "{status}");

    cluster.wait_healthy()?;
    cluster.ctl(&in_background)?;
    sh(&cluster.members[0], converting)?;
    cluster.members[0].kill_host()?;
    let log = sh(
        &cluster.members[0],
        "rm -f postmaster.pid; ! pg_ctl -D . -l manual.log -o '-k .' start; cat manual.log",
    )?;
    ensure!(log.contains("start-this-server-with-clusterd"), "{log}");
    cluster.members[0].start()?;
    wait_value(&cluster, 0, "SELECT count(*) FROM t", "1")?;
    cluster.finish()
}

#[test]
fn the_new_version_returns_if_the_keeper_is_lost_during_an_undo() -> Result<()> {
    const ROWS: &str = "SELECT left(current_setting('server_version'), 2) || ':' || sum(i) FROM t";
    let mut cluster = ClusterBuilder::new("upgrade-keeper")
        .major(17)
        .repository()
        .start()?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.sql(primary, "CREATE TABLE t AS SELECT 1 AS i")?;
    cluster.ctl(&UPGRADE)?;
    let keeper = if primary == 2 { 1 } else { 2 };
    cluster.sql(
        cluster.wait_replicating(2 * WAIT_TIMEOUT)?,
        "INSERT INTO t VALUES (2)",
    )?;
    ensure!(cluster.ctl(&["upgrade", "redo", "--yes"]).is_err());

    // The keeper fails just after it has moved the old data back.
    let endpoint = format!("--endpoints={}", cluster.members[primary].grpc());
    let mut undo = cluster.ctl_command(&[&endpoint, "upgrade", "undo", "--yes"])?;
    let undo = undo.stderr(std::process::Stdio::piped()).spawn()?;
    sh(
        &cluster.members[keeper],
        "timeout 60 sh -c \"while test -d $PWD.aside; do sleep 0.01; done\"",
    )?;
    cluster.members[keeper].kill_host()?;
    let output = undo.wait_with_output()?;
    let text = String::from_utf8_lossy(&output.stderr);
    ensure!(
        !output.status.success() && text.contains("stays on PostgreSQL 18"),
        "{text}"
    );
    wait_value(&cluster, cluster.wait_primary(WAIT_TIMEOUT)?, ROWS, "18:3")?;

    // It returns, and the second undo loses it for good before any member has cloned it.
    cluster.members[keeper].start()?;
    cluster.wait_replicating(2 * WAIT_TIMEOUT)?;
    cluster.members[keeper].cut(&Cut::PeersPort(cluster.peers_of(keeper), 5432))?;
    cluster.ctl(&["upgrade", "undo", "--yes"])?;
    wait_value(&cluster, keeper, ROWS, "17:1")?;
    cluster.members[keeper].wipe_disk()?;
    cluster.members[keeper].heal()?;
    wait_until("the remedy", 2 * WAIT_TIMEOUT, || {
        let status = format!("{:?}", cluster.status());
        status.contains("upgrade redo").then_some(()).ok_or(status)
    })?;
    cluster.ctl(&["upgrade", "redo", "--yes"])?;
    cluster.sql(
        cluster.wait_primary(WAIT_TIMEOUT)?,
        "INSERT INTO t VALUES (4)",
    )?;
    cluster.ctl(&["members", "replace", &cluster.members[keeper].name, "--yes"])?;
    cluster.members[keeper].start()?;
    cluster.ctl(&["upgrade", "confirm", "--yes"])?;
    (0..3).try_for_each(|member| wait_value(&cluster, member, ROWS, "18:7"))?;
    cluster.wait_archived()?;
    assert_eq!(cluster.restore("copy", &["--latest"])?.sql(ROWS)?, ["18:7"]);
    cluster.finish()
}
