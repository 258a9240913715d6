//! Mode `strict`: below `k_min` writes wait, the quorum never degrades, and waiting rows are not
//! visible.

use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_tests::clients::writer::clock;
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, holds_for, wait_until};

use crate::drill::{Drill, LEASE};

/// Two databases and a witness, so there is only one standby.
fn pair(name: &str) -> Result<(Cluster, Drill, usize)> {
    let cluster = ClusterBuilder::new(name)
        .members(2, 1)
        .mode("strict")
        .start()?;
    let drill = Drill::begin_confirmed(&cluster, 1, 1)?;
    let standby = 1 - drill.primary;
    Ok((cluster, drill, standby))
}

/// Fails if the sync quorum degrades or a row is acknowledged.
fn writes_wait(cluster: &Cluster, drill: &Drill, time: Duration) -> Result<()> {
    // An acknowledgement that was in flight may still arrive.
    let mut last = drill.count();
    wait_until("no row any more", WAIT_TIMEOUT, || {
        std::thread::sleep(Duration::from_millis(300));
        let (now, before) = (drill.count(), last);
        last = now;
        if now == before {
            Ok(())
        } else {
            Err(format!("{now} rows"))
        }
    })?;
    holds_for("writes wait", time, || {
        if drill.count() != last {
            return Err(format!("{} rows, there were {last}", drill.count()));
        }
        match cluster.sync_standby_names(drill.primary) {
            Ok(rule) if rule.is_degraded() => Err(format!("{rule:?}")),
            _ => Ok(()),
        }
    })
}

fn strict_primary_blocks_writes_until_its_standby_returns(cluster: &mut Cluster) -> Result<()> {
    cluster.set_mode("strict")?;
    let drill = Drill::begin_confirmed(cluster, 1, 1)?;
    let standby = 1 - drill.primary;
    cluster.members[standby].kill_host()?;
    writes_wait(cluster, &drill, 3 * LEASE)?;
    let status = cluster.status()?;
    ensure!(status.contains("WRITES ARE BLOCKED"), "{status}");
    cluster.members[standby].start()?;
    drill.wait_writing(clock())?;
    let (history, _) = drill.end_complete(cluster)?;
    ensure!(history.timelines().len() == 1, "there was a failover");
    Ok(())
}
step!(strict_primary_blocks_writes_until_its_standby_returns);

/// The primary answers only reads, but is healthy and remains primary.
#[test]
fn with_two_required_one_standby_is_not_enough() -> Result<()> {
    let mut cluster = ClusterBuilder::new("strict-two")
        .mode("strict")
        .setting("k = 2")
        .setting("k_min = 2")
        .start()?;
    let drill = Drill::begin_confirmed(&cluster, 2, 2)?;
    let standby = (drill.primary + 1) % 3;
    cluster.members[standby].kill_host()?;
    writes_wait(&cluster, &drill, 2 * LEASE)?;
    ensure!(cluster.sql(drill.primary, "SELECT 1::text")? == ["1"]);
    cluster.members[standby].start()?;
    drill.wait_writing(clock())?;
    drill.end_complete(&cluster)?;
    cluster.finish()
}

#[test]
fn a_strict_primary_lost_while_writes_wait_is_replaced_and_nothing_is_lost() -> Result<()> {
    let (mut cluster, drill, standby) = pair("strict-lost")?;
    let primary = drill.primary;
    // Stop only its PostgreSQL, so that its host keeps voting.
    cluster.members[standby].stop_postgres()?;
    writes_wait(&cluster, &drill, LEASE)?;
    cluster.members[primary].kill_host()?;
    cluster.members[standby].continue_postgres();
    // It has every acknowledged row, so it may be promoted, but must not accept writes alone.
    wait_until("the standby is granted", WAIT_TIMEOUT, || {
        let ask = "SELECT pg_is_in_recovery()::text";
        let seen = cluster.status().unwrap_or_default();
        match cluster.sql(standby, ask) {
            Ok(found) if found == ["true"] => Err(format!("in recovery; {seen}")),
            _ => Ok(()),
        }
    })?;
    cluster.members[primary].start()?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    drill.end_complete(&cluster)?;
    cluster.finish()
}

/// stolon #514: after a crash everything flushed is visible, including commits that no standby
/// acknowledged. No client may see those before a standby has them.
#[test]
fn x6_unacknowledged_row_is_hidden_after_crash_until_replicated() -> Result<()> {
    let (mut cluster, drill, standby) = pair("strict-crash")?;
    let primary = drill.primary;
    cluster.sql(primary, "CREATE TABLE seen (x int)")?;
    cluster.members[standby].kill_host()?;
    writes_wait(&cluster, &drill, Duration::from_secs(1))?;
    let login = cluster.login();
    let address = cluster.members[primary].host.address.clone();
    cluster.start_task(async move {
        let config = login.config(&address, cluster_tests::cluster::member::POSTGRES_PORT);
        if let Ok(client) = cluster_tests::clients::sql::connect(&config, WAIT_TIMEOUT).await {
            // It waits until the server dies.
            let _ = client.simple_query("INSERT INTO seen VALUES (1)").await;
        }
    });
    let waiting = "SELECT count(*)::text FROM pg_stat_activity \
                   WHERE wait_event = 'SyncRep' AND query LIKE 'INSERT INTO seen%'";
    wait_until("a row that waits", WAIT_TIMEOUT, || {
        match cluster.sql(primary, waiting) {
            Ok(found) if found == ["1"] => Ok(()),
            seen => Err(format!("{seen:?}")),
        }
    })?;
    ensure!(
        cluster.sql(primary, "SELECT count(*)::text FROM seen")? == ["0"],
        "it is visible while it waits"
    );
    cluster.members[primary].kill_postmaster()?;
    holds_for("the row is not visible", 3 * LEASE, || {
        match cluster.sql(primary, "SELECT count(*)::text FROM seen") {
            Ok(found) if found == ["1"] => Err(format!("{found:?}")),
            _ => Ok(()),
        }
    })?;
    cluster.members[standby].start()?;
    wait_until("it is on both", WAIT_TIMEOUT, || {
        match cluster.sql(primary, "SELECT count(*)::text FROM seen") {
            Ok(found) if found == ["1"] => Ok(()),
            seen => Err(format!("{seen:?}")),
        }
    })?;
    drill.end_complete(&cluster)?;
    ensure!(cluster.sql(standby, "SELECT count(*)::text FROM seen")? == ["1"]);
    cluster.finish()
}
