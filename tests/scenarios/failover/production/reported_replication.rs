//! Replication clients, slots and privileges, from the issue trackers of other HA tools.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::process::{Command, Stdio};

use anyhow::{Result, ensure};
use cluster_tests::cluster::member::signal;
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, wait_until};
use nix::sys::signal::Signal;

use super::{diverge, require_replication, wait_status, wait_value};

const LOGICAL: &str = "parameters = { wal_level = \"logical\" }";

/// A client program that opens a logical replication connection to a member.
fn replication_client(cluster: &Cluster, member: usize, program: &str) -> Command {
    let member = &cluster.members[member];
    let mut command = cluster.clients.command(&member.bin.join(program));
    command.arg(format!(
        "--dbname=host={} user=postgres dbname=postgres replication=database",
        member.host.address
    ));
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    command
}

/// patroni/patroni#3522 (a consumer blocks the shutdown), cloudnative-pg/cloudnative-pg#9969 (the old
/// primary's slot blocks slot synchronization) and #10626 (a lost standby blocks decoding).
#[test]
fn logical_slot_neither_blocks_a_switchover_nor_is_blocked_by_a_lost_standby() -> Result<()> {
    let mut cluster = ClusterBuilder::new("stalled-consumer")
        .major(18)
        .setting(LOGICAL)
        .start()?;
    let old = cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.sql(
        old,
        "SELECT pg_create_logical_replication_slot('cdc', 'test_decoding', failover => true)",
    )?;
    wait_synchronized(&cluster, old)?;
    let mut consumer = replication_client(&cluster, old, "pg_recvlogical")
        .args(["--slot=cdc", "--start", "--no-loop", "--file=-"])
        .spawn()?;
    wait_value(
        &cluster,
        old,
        "SELECT active FROM pg_replication_slots WHERE slot_name = 'cdc'",
        "t",
    )?;
    signal(consumer.id().try_into()?, Signal::SIGSTOP)?;
    require_replication(&cluster, "unconsumed")?;
    cluster.ctl(&["switchover", "--yes"])?;
    let new = cluster.wait_other_primary(old, WAIT_TIMEOUT)?;
    consumer.kill()?;
    consumer.wait()?;
    wait_synchronized(&cluster, new)?;

    cluster.members[3 - old - new].kill_host()?;
    cluster.sql(new, "INSERT INTO unconsumed VALUES (42)")?;
    let decoded =
        "SELECT count(*) FROM pg_logical_slot_peek_changes('cdc', NULL, NULL) WHERE data ~ ':42$'";
    wait_value(&cluster, new, decoded, "1")?;
    cluster.finish()
}

/// Advances the slot until both standbys have a permanent copy of it.
fn wait_synchronized(cluster: &Cluster, primary: usize) -> Result<()> {
    let advance = "SELECT pg_log_standby_snapshot(), pg_replication_slot_advance('cdc', pg_current_wal_lsn())";
    let copied =
        "SELECT synced AND NOT temporary FROM pg_replication_slots WHERE slot_name = 'cdc'";
    for standby in [(primary + 1) % 3, (primary + 2) % 3] {
        wait_until("a synchronized slot", 2 * WAIT_TIMEOUT, || {
            match cluster
                .sql(primary, advance)
                .and_then(|_| cluster.sql(standby, copied))
            {
                Ok(rows) if rows == ["t"] => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })?;
    }
    Ok(())
}

/// patroni/patroni#3685.
#[test]
fn revoked_rewind_privileges_are_restored_before_they_are_needed() -> Result<()> {
    let mut cluster = ClusterBuilder::new("rewind-privileges").start()?;
    let old = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let function = "pg_ls_dir(text, boolean, boolean)";
    cluster.sql(
        old,
        &format!("REVOKE EXECUTE ON FUNCTION {function} FROM rewinder"),
    )?;
    let granted = format!("SELECT has_function_privilege('rewinder', '{function}', 'EXECUTE')");
    wait_value(&cluster, old, &granted, "t")?;
    require_replication(&cluster, "granted")?;
    cluster.wait_stable_quorum(1, 1, WAIT_TIMEOUT)?;
    let base = cluster.members[old].data_dir().join("base");
    let inode = fs::metadata(&base)?.ino();
    diverge(&mut cluster, old)?;
    require_replication(&cluster, "rewound")?;
    ensure!(
        fs::metadata(&base)?.ino() == inode,
        "the member was cloned, not rewound"
    );
    cluster.finish()
}

/// sorintlab/stolon#351.
#[test]
fn exhausted_wal_senders_are_reported_and_cause_no_failover() -> Result<()> {
    let mut cluster = ClusterBuilder::new("wal-senders").start()?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.members[(primary + 1) % 3].kill_host()?;
    let full = "SELECT count(*) = current_setting('max_wal_senders')::int - 1 \
                FROM pg_stat_replication WHERE application_name = 'psql'";
    let mut clients = Vec::new();
    wait_until("all WAL senders in use", WAIT_TIMEOUT, || {
        let client = replication_client(&cluster, primary, "psql").spawn();
        clients.push(client.map_err(|error| error.to_string())?);
        match cluster.sql(primary, full) {
            Ok(rows) if rows == ["t"] => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })?;
    cluster.start_all()?;
    wait_status(&cluster, "max_wal_senders")?;
    for mut client in clients {
        // Waiting closes its stdin, which ends the session.
        client.wait()?;
    }
    ensure!(
        require_replication(&cluster, "attached")? == primary,
        "the primary changed"
    );
    cluster.finish()
}
