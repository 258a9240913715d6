//! Manual changes to a member's PostgreSQL that bypass the daemon.

use std::path::PathBuf;

use anyhow::{Result, ensure};
use cluster_tests::cluster::host::Host;
use cluster_tests::cluster::logs::tail;
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, wait_until};

/// Runs `pg_ctl promote` on a member.
fn promote_by_hand(cluster: &Cluster, member: usize) -> Result<()> {
    let host = &cluster.members[member];
    let mut promote = host.host.command_as_postgres(&host.bin.join("pg_ctl"));
    promote.args(["promote", "-w", "-t", "20", "-D"]);
    promote.arg(host.data_dir());
    // The server may be killed before pg_ctl sees that the promotion succeeded.
    let _ = Host::run(promote);
    Ok(())
}

/// Creates a marker file that disappears if the member is re-cloned.
fn mark(cluster: &Cluster, member: usize) -> Result<PathBuf> {
    let marker = cluster.members[member].data_dir().join("old_copy");
    std::fs::write(&marker, "a clone does not have this")?;
    Ok(marker)
}

fn wait_logged(cluster: &Cluster, member: usize, text: &str) -> Result<()> {
    wait_until(&format!("{text} in its log"), WAIT_TIMEOUT, || {
        let log = tail(&cluster.members[member].log(), 400);
        if log.contains(text) { Ok(()) } else { Err(log) }
    })
}

/// Retries a statement until the member runs it successfully.
fn retry_sql(cluster: &Cluster, member: usize, sql: &str) -> Result<Vec<String>> {
    wait_until(sql, WAIT_TIMEOUT, || {
        cluster
            .sql(member, sql)
            .map_err(|error| format!("{error:#}"))
    })
}

fn manually_promoted_standby_is_killed_and_recloned(cluster: &mut Cluster) -> Result<()> {
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let standby = (primary + 1) % 3;
    let marker = mark(cluster, standby)?;
    promote_by_hand(cluster, standby)?;
    wait_logged(cluster, standby, "primary-without-grant")?;
    wait_until("a new copy", WAIT_TIMEOUT, || {
        if marker.exists() {
            Err(cluster.describe())
        } else {
            Ok(())
        }
    })?;
    ensure!(
        cluster.wait_replicating(WAIT_TIMEOUT)? == primary,
        "the primary changed"
    );
    Ok(())
}
step!(manually_promoted_standby_is_killed_and_recloned);

/// The promotion goes unobserved: the daemon is down, and the host fails before it returns. A
/// switchover then picks the same timeline ID as the manual promotion.
#[test]
fn unobserved_manual_promotion_never_rejoins_with_diverged_rows() -> Result<()> {
    let mut cluster = ClusterBuilder::new("by-hand-unseen").start()?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let (standby, third) = ((primary + 1) % 3, (primary + 2) % 3);
    cluster.sql(primary, "CREATE TABLE who (name text)")?;
    let marker = mark(&cluster, standby)?;
    let timeline = "SELECT substr(pg_walfile_name(pg_current_wal_lsn()), 1, 8)";
    cluster.members[standby].kill_daemon()?;
    promote_by_hand(&cluster, standby)?;
    // Without the SET this would wait forever: no standby has the fence's name.
    let write = "SET synchronous_commit = local; INSERT INTO who VALUES ('by hand')";
    retry_sql(&cluster, standby, write)?;
    let by_hand = retry_sql(&cluster, standby, timeline)?;
    cluster.members[standby].kill_host()?;
    let name = cluster.members[third].name.clone();
    cluster.ctl(&["switchover", "--to", &name, "--yes"])?;
    let new = cluster.wait_other_primary(primary, WAIT_TIMEOUT)?;
    ensure!(
        retry_sql(&cluster, new, timeline)? == by_hand,
        "inconclusive: the timeline IDs differ"
    );
    retry_sql(&cluster, new, "INSERT INTO who VALUES ('granted')")?;
    cluster.members[standby].start()?;
    wait_logged(&cluster, standby, "strayed")?;
    ensure!(
        cluster.wait_replicating(WAIT_TIMEOUT)? == new,
        "the primary changed"
    );
    ensure!(!marker.exists(), "it was not cloned");
    wait_until(
        "only the granted primary's row",
        WAIT_TIMEOUT,
        || match cluster.sql(standby, "SELECT string_agg(name, ',') FROM who") {
            Ok(rows) if rows == ["granted"] => Ok(()),
            seen => Err(format!("{seen:?}")),
        },
    )?;
    cluster.finish()
}
