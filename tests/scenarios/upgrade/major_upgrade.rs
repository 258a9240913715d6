//! Backups, restores, retention and logical replication across `clusterctl upgrade` and its undo.

use std::collections::BTreeSet;
use std::process::{Child, Stdio};

use anyhow::{Context, Result, ensure};
use cluster_tests::clients::writer;
use cluster_tests::cluster::host::Host;
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, wait_until};
use serde_json::Value;

use crate::adoption::takeover::UnmanagedServer;

const ROWS: &str = "SELECT current_setting('server_version_num')::int / 10000 || ':' || \
                    string_agg(i::text, ',' ORDER BY i) FROM t";

/// Commits a row, and returns a time after it.
fn insert(cluster: &Cluster, row: u32) -> Result<String> {
    let primary = cluster.wait_primary(WAIT_TIMEOUT)?;
    cluster.sql(primary, &format!("INSERT INTO t VALUES ({row})"))?;
    Ok(cluster.sql(primary, "SELECT clock_timestamp()")?.concat())
}

fn eventually(what: &str, mut check: impl FnMut() -> Result<()>) -> Result<()> {
    wait_until(what, 3 * WAIT_TIMEOUT, || {
        check().map_err(|error| format!("{error:#}"))
    })
}

fn refusal(result: Result<String>, text: &str) -> Result<()> {
    let error = format!("{:#}", result.err().context("it was not refused")?);
    ensure!(error.contains(text), "{error}");
    Ok(())
}

fn restored(cluster: &Cluster, target: &[&str]) -> Result<String> {
    let copy = cluster.restore("copy", target)?;
    let rows = copy.sql(ROWS)?.concat();
    copy.remove()?;
    Ok(rows)
}

/// The number of databases that have backups, and that have WAL.
fn stored_databases(cluster: &Cluster) -> Result<[usize; 2]> {
    let count = |pattern| {
        let mut find = std::process::Command::new("find");
        find.arg(cluster.repository());
        find.args(["-type", "f", "-path", pattern, "-printf", "%P\\n"]);
        let files = Host::run(find)?;
        let folders = files.lines().filter_map(|file| file.split('/').next());
        anyhow::Ok(folders.collect::<BTreeSet<_>>().len())
    };
    Ok([count("*/backup/*")?, count("*.zst")?])
}

fn prune(cluster: &Cluster) -> Result<[usize; 2]> {
    let flags = ["--keep-window=1s", "--keep-at-least=1", "--yes"];
    cluster.ctl(&[&["backup", "prune"], &flags[..]].concat())?;
    stored_databases(cluster)
}

fn upgrade(cluster: &Cluster) -> Result<()> {
    cluster.wait_replicating(2 * WAIT_TIMEOUT)?;
    cluster.ctl(&["upgrade", "--to", "18", "--yes"])?;
    // The backup and its verification start without a schedule.
    eventually("a verified backup", || {
        cluster.ctl(&["upgrade", "confirm", "--dry-run"]).map(drop)
    })
}

/// A `pg_recvlogical` that reconnects to the primary.
struct Consumer(Child);

impl Consumer {
    fn start(cluster: &Cluster) -> Result<Consumer> {
        let hosts = cluster.members.iter().map(|it| it.host.address.to_string());
        let hosts = hosts.collect::<Vec<_>>().join(",");
        let program = cluster.members[0].bin.join("pg_recvlogical");
        let mut command = cluster.clients.command(&program);
        command.arg(format!(
            "--dbname=host={hosts} user=postgres dbname=postgres target_session_attrs=primary"
        ));
        command.args(["--slot=cdc", "--start", "--fsync-interval=1", "--file"]);
        command.arg(cluster.folder.join("changes"));
        Ok(Consumer(command.stdin(Stdio::null()).spawn()?))
    }
}

impl Drop for Consumer {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

#[test]
fn backups_and_a_logical_slot_continue_across_an_upgrade() -> Result<()> {
    let builder = ClusterBuilder::new("major-upgrade").major(17).repository();
    let logical = "parameters = { wal_level = \"logical\" }";
    let mut cluster = builder.setting(logical).start()?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.sql(primary, "CREATE TABLE t (i int)")?;
    cluster.ctl(&["backup", "create"])?;
    insert(&cluster, 1)?;

    // An undo returns to the old database, and the discarded commits stay restorable.
    upgrade(&cluster)?;
    let discarded = insert(&cluster, 2)?;
    insert(&cluster, 3)?;
    cluster.wait_archived()?;
    cluster.ctl(&["upgrade", "undo", "--yes"])?;
    let primary = cluster.wait_replicating(2 * WAIT_TIMEOUT)?;
    insert(&cluster, 4)?;
    cluster.wait_archived()?;
    assert_eq!(restored(&cluster, &["--latest"])?, "17:1,4");
    assert_eq!(restored(&cluster, &["--to", &discarded])?, "18:1,2");

    // Under this name, the plugin is not in the default of `output_plugin_libraries`.
    let slot = "SELECT set_config(name, '\"$libdir/test_decoding\"', false) FROM pg_settings \
                WHERE name = 'output_plugin_libraries'; \
                SELECT pg_create_logical_replication_slot('cdc', '$libdir/test_decoding')";
    cluster.sql(primary, slot)?;
    let consumer = Consumer::start(&cluster)?;
    // The upgrade begins while the consumer waits to reconnect.
    eventually("the consumer to be disconnected", || {
        let end = "SELECT pg_terminate_backend(active_pid) FROM pg_replication_slots \
                   WHERE slot_name = 'cdc' AND failover AND active";
        ensure!(cluster.sql(primary, end)? == ["t"], "it is not connected");
        Ok(())
    })?;
    let before = insert(&cluster, 5)?;
    upgrade(&cluster)?;
    insert(&cluster, 6)?;
    eventually("the consumer's rows", || {
        let changes = std::fs::read_to_string(cluster.folder.join("changes"))?;
        let rows: BTreeSet<&str> = changes
            .lines()
            .filter_map(|it| Some(it.split_once("[integer]:")?.1))
            .collect();
        ensure!(rows == BTreeSet::from(["5", "6"]), "{changes}");
        Ok(())
    })?;
    drop(consumer);

    cluster.wait_archived()?;
    assert_eq!(restored(&cluster, &["--latest"])?, "18:1,4,5,6");
    let in_place = cluster.ctl(&["restore", "--to", &before, "--dry-run"]);
    refusal(in_place, "cannot be restored in place")?;
    let output = cluster.ctl(&["restore", "--sandbox", "--to", &before, "-o", "json"])?;
    let sandbox: Value = serde_json::from_str(&output[output.find('{').context("no JSON")?..])?;
    let member = &cluster.members[0];
    let mut psql = member.host.command_as_postgres(&member.bin.join("psql"));
    psql.args(["-XAtc", ROWS, sandbox["dsn"].as_str().context("no DSN")?]);
    assert_eq!(Host::run(psql)?.trim(), "17:1,4,5");

    // The undone database expires at once, and the old one when no undo can return to it.
    assert_eq!(stored_databases(&cluster)?, [3, 3]);
    assert_eq!(prune(&cluster)?, [2, 2]);
    cluster.ctl(&["upgrade", "confirm", "--yes"])?;
    eventually("the old database to be pruned", || {
        let left = prune(&cluster)?;
        ensure!(left == [1, 1], "{left:?}");
        Ok(())
    })?;
    cluster.ctl(&["backup", "verify"])?;

    let member = &mut cluster.members[0];
    let (done, output) = member.run_daemon(&["--forget-cluster", "--yes"])?;
    ensure!(!done && output.contains("clusterd is running"), "{output}");
    let own = member.grpc();
    cluster.ctl(&["--endpoints", &own, "local", "leave", "--yes"])?;
    let member = &mut cluster.members[0];
    member.kill_host()?;
    let state_files = |member: &cluster_tests::cluster::member::Member| {
        std::fs::read_dir(member.state_dir()).map_or(0, Iterator::count)
    };
    ensure!(member.run_daemon(&["--forget-cluster", "--dry-run"])?.0 && state_files(member) > 0);
    let (done, output) = member.run_daemon(&["--forget-cluster", "--yes"])?;
    ensure!(done && state_files(member) == 0, "{output}");
    ensure!(member.data_dir().join("PG_VERSION").exists());
    cluster.finish()
}

/// From version 17 on, `pg_upgrade` stops subscriptions itself.
#[test]
fn a_subscriber_on_16_applies_nothing_while_pg_upgrade_runs() -> Result<()> {
    const PUBLISHER: usize = 2;
    let builder = ClusterBuilder::new("upgrade-subscriber").major(16);
    let mut cluster = builder.joining_later(1).make()?;
    for member in 0..PUBLISHER {
        cluster.edit_config(member, "preset =", "accept_no_failover = true\npreset =")?;
        cluster.members[member].start()?;
    }
    let publisher = &cluster.members[PUBLISHER];
    UnmanagedServer::start(publisher, &["--no-sync"], "wal_level = logical")?;
    let primary = cluster.wait_streaming(1, WAIT_TIMEOUT)?;
    for member in [PUBLISHER, primary] {
        cluster.sql(member, writer::TABLE)?;
    }
    cluster.sql(PUBLISHER, "CREATE PUBLICATION p FOR TABLE written")?;
    let subscribe = format!(
        "CREATE SUBSCRIPTION s CONNECTION 'host={} user=postgres' PUBLICATION p \
         WITH (synchronous_commit = on)",
        publisher.host.address
    );
    cluster.sql(primary, &subscribe)?;
    cluster.sql(primary, "CREATE EXTENSION amcheck")?;
    let writers = cluster.pinned_writers(PUBLISHER, 1);
    eventually("the subscription", || {
        let states = cluster.sql(primary, "SELECT srsubstate FROM pg_subscription_rel")?;
        ensure!(states == ["r"] && writers.count() > 100, "{states:?}");
        Ok(())
    })?;

    cluster.ctl(&["upgrade", "--to", "18", "--yes"])?;
    writers.stop();
    let primary = cluster.wait_streaming(1, WAIT_TIMEOUT)?;
    let damage = "SELECT msg FROM verify_heapam('written') LIMIT 3";
    assert_eq!(cluster.sql(primary, damage)?, [""; 0]);
    // The upgrade leaves the subscription disabled.
    let digest = "SELECT count(*) || md5(string_agg(mark::text, '' ORDER BY number)) FROM written";
    assert_eq!(cluster.sql(0, digest)?, cluster.sql(1, digest)?);
    cluster.finish()
}
