//! Ordinary histories and faults that must not spoil a major upgrade.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use cluster_tests::cluster::host::Host;
use cluster_tests::cluster::member::Member;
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
    ensure!(log.contains("clusterd-is-upgrading"), "{log}");
    cluster.members[0].start()?;
    wait_value(&cluster, 0, "SELECT count(*) FROM t", "1")?;
    cluster.finish()
}
