//! A standby needs WAL that the primary has removed. It fetches it from the archive, or is
//! re-cloned automatically if there is none.

use std::path::PathBuf;

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, wait_until};

/// Isolates a standby until the primary has removed WAL that it needs. Returns the primary, the
/// still isolated standby and a marker file in the standby's data directory.
fn fall_behind(cluster: &Cluster) -> Result<(usize, usize, PathBuf)> {
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let standby = (primary + 1) % 3;
    let keeps_little = [
        "parameters.max_slot_wal_keep_size=4MB",
        "parameters.wal_keep_size=0",
    ];
    cluster.ctl(&[&["settings", "set"], &keeps_little[..], &["--yes"]].concat())?;
    cluster.sql(primary, "CREATE TABLE t (i bigint, filler text)")?;
    // The marker survives unless the standby is re-cloned.
    let old_copy = cluster.members[standby].data_dir().join("old_copy");
    std::fs::write(&old_copy, "a clone does not have this")?;
    let received = "SELECT pg_last_wal_receive_lsn()::text";
    let ended = cluster.sql(standby, received)?;
    cluster.isolate(standby)?;
    wait_until(
        "WAL that the standby lacks is dropped",
        2 * WAIT_TIMEOUT,
        || {
            let more = "INSERT INTO t SELECT i, repeat('x', 500) FROM generate_series(1, 4000) i";
            for sql in [more, "SELECT pg_switch_wal()", "CHECKPOINT"] {
                let done = cluster.sql(primary, sql);
                done.map_err(|error| format!("{error:#}"))?;
            }
            let oldest = "SELECT min(substr(name, 9)) FROM pg_ls_waldir() WHERE length(name) = 24";
            let needed = format!("SELECT substr(pg_walfile_name('{}'), 9)", ended[0]);
            let ask = |sql: &str| cluster.sql(primary, sql).map_err(|error| error.to_string());
            let (oldest, needed) = (ask(oldest)?, ask(&needed)?);
            if oldest > needed {
                Ok(())
            } else {
                Err(format!("it keeps {oldest:?}, {needed:?} is needed"))
            }
        },
    )?;
    ensure!(old_copy.exists(), "the standby was cloned while isolated");
    Ok((primary, standby, old_copy))
}

fn wait_rows(cluster: &Cluster, primary: usize, standby: usize) -> Result<()> {
    let rows = cluster.sql(primary, "SELECT count(*) FROM t")?;
    wait_until("its rows on the standby", 2 * WAIT_TIMEOUT, || {
        let copied = cluster.sql(standby, "SELECT count(*) FROM t");
        let copied = copied.map_err(|error| error.to_string())?;
        if copied == rows {
            Ok(())
        } else {
            Err(format!("{copied:?} of {rows:?}"))
        }
    })
}

#[test]
fn standby_missing_removed_wal_is_recloned_automatically() -> Result<()> {
    let cluster = ClusterBuilder::new("lost-wal").mode("sync").start()?;
    let (primary, standby, old_copy) = fall_behind(&cluster)?;
    let name = cluster.members[standby].name.clone();
    cluster.members[standby].heal()?;
    wait_until("a new copy", 2 * WAIT_TIMEOUT, || {
        if old_copy.exists() {
            Err(format!("{name} has the old one"))
        } else {
            Ok(())
        }
    })?;
    cluster.wait_replicating(2 * WAIT_TIMEOUT)?;
    ensure!(
        cluster.wait_primary(WAIT_TIMEOUT)? == primary,
        "the primary changed"
    );
    wait_rows(&cluster, primary, standby)?;
    cluster.finish()
}

/// A checkpoint that invalidates a slot terminates its WAL sender and waits for it to exit.
#[test]
fn terminated_walsender_of_an_unreachable_standby_releases_its_slot() -> Result<()> {
    let cluster = ClusterBuilder::new("blocked-sender")
        .mode("async")
        .start()?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let standby = (primary + 1) % 3;
    let name = &cluster.members[standby].name;
    let sender = format!("FROM pg_stat_replication WHERE application_name LIKE '{name}~%'");
    let wait_for_none = |what, query: String| {
        wait_until(what, WAIT_TIMEOUT, || match cluster.sql(primary, &query) {
            Ok(rows) if rows.is_empty() => Ok(()),
            other => Err(format!("{other:?}")),
        })
    };
    cluster.isolate(standby)?;
    let fill = "SELECT pg_logical_emit_message(true, 'filler', repeat('x', 8000000))";
    cluster.sql(primary, fill)?;
    wait_for_none(
        "the send buffer is full",
        format!(
            "SELECT pid {sender} AND pid NOT IN \
             (SELECT pid FROM pg_stat_activity WHERE wait_event = 'WalSenderMain')"
        ),
    )?;
    cluster.sql(
        primary,
        &format!("SELECT pg_terminate_backend(pid) {sender}"),
    )?;
    wait_for_none("the WAL sender exits", format!("SELECT pid {sender}"))?;
    cluster.members[standby].heal()?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.finish()
}

#[test]
fn standby_fetches_removed_wal_from_the_archive() -> Result<()> {
    let cluster = ClusterBuilder::new("archived-wal").repository().start()?;
    let (primary, standby, old_copy) = fall_behind(&cluster)?;
    cluster.members[standby].heal()?;
    wait_rows(&cluster, primary, standby)?;
    cluster.wait_replicating(2 * WAIT_TIMEOUT)?;
    ensure!(old_copy.exists(), "it was cloned");
    let asks = "SELECT current_setting('restore_command') = ''";
    wait_until("restore_command is cleared", WAIT_TIMEOUT, || {
        let found = cluster
            .sql(standby, asks)
            .map_err(|error| error.to_string())?;
        if found == ["t"] || found == ["true"] {
            Ok(())
        } else {
            Err(format!("{found:?}"))
        }
    })?;
    // It is an ordinary standby again.
    let name = cluster.members[standby].name.clone();
    cluster.ctl(&["switchover", "--to", &name, "--yes"])?;
    ensure!(
        cluster.wait_other_primary(primary, WAIT_TIMEOUT)? == standby,
        "a different member was promoted"
    );
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.finish_with(&["no-backup"])
}
