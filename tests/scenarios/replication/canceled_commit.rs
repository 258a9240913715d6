//! The manual's retry of a canceled commit waits for a standby.

use std::sync::mpsc::{Receiver, channel};

use anyhow::{Context, Result, ensure};
use cluster_tests::clients::sql::connect_and_listen;
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, wait_until};

const MANUAL: &str = include_str!("../../../docs/concepts/durability.md");
const INSERT: &str = "INSERT INTO orders (id, item) VALUES (42, 'tea')";
const WAITING: &str =
    "FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND query LIKE 'INSERT INTO orders%'";

/// Returns once the statement waits for a standby. The channel tells whether it then succeeded
/// without a warning.
fn start_waiting(cluster: &Cluster, primary: usize, sql: &'static str) -> Result<Receiver<bool>> {
    let address = &cluster.members[primary].host.address;
    let config = cluster.login().config(address, 5432);
    let (sender, receiver) = channel();
    cluster.start_task(async move {
        if let Ok((client, notices)) = connect_and_listen(&config, WAIT_TIMEOUT).await {
            let answer = client.simple_query(sql).await;
            // The test may be over.
            let _ = sender.send(answer.is_ok() && notices.take().is_empty());
        }
    });
    wait_until(
        "the commit waits for a standby",
        WAIT_TIMEOUT,
        || match cluster.sql(primary, &format!("SELECT count(*)::text {WAITING}")) {
            Ok(found) if found == ["1"] => Ok(()),
            seen => Err(format!("{seen:?}")),
        },
    )?;
    Ok(receiver)
}

#[test]
fn the_documented_retry_waits_for_a_standby_and_survives_a_failover() -> Result<()> {
    let retry = MANUAL
        .lines()
        .map(str::trim)
        .find(|it| it.starts_with(INSERT));
    let retry = retry.context("the manual has no retry")?;
    let mut cluster = ClusterBuilder::new("retry")
        .members(2, 1)
        .mode("strict")
        .start()?;
    let primary = cluster.wait_stable_quorum(1, 1, 2 * WAIT_TIMEOUT)?;
    cluster.sql(
        primary,
        "CREATE TABLE orders (id int PRIMARY KEY, item text)",
    )?;
    cluster.members[1 - primary].kill_host()?;

    let first = start_waiting(&cluster, primary, INSERT)?;
    cluster.sql(
        primary,
        &format!("SELECT pg_cancel_backend(pid)::text {WAITING}"),
    )?;
    ensure!(!first.recv_timeout(WAIT_TIMEOUT)?, "no warning");
    // This succeeds although no standby is running.
    cluster.sql(primary, &format!("{INSERT} ON CONFLICT DO NOTHING"))?;

    let second = start_waiting(&cluster, primary, retry)?;
    cluster.members[1 - primary].start()?;
    ensure!(second.recv_timeout(2 * WAIT_TIMEOUT)?, "the retry failed");
    // In strict mode, the new primary would wait for a standby.
    cluster.ctl(&["settings", "set", "mode=sync", "--yes"])?;
    cluster.wait_stable_quorum(1, 1, 2 * WAIT_TIMEOUT)?;
    cluster.members[primary].kill_host()?;
    let promoted = cluster.wait_other_primary(primary, 2 * WAIT_TIMEOUT)?;
    let items = cluster.sql(promoted, "SELECT item FROM orders")?;
    ensure!(items == ["tea"], "{items:?}");
    cluster.remove()
}
