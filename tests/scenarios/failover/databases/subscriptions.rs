//! A cluster stays equal to another server through a failover, as its subscriber or its publisher.

use anyhow::{Result, ensure};
use cluster_tests::clients::writer;
use cluster_tests::faults::network::Cut;
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, wait_until};

use crate::adoption::takeover::UnmanagedServer;

const LEVELS: &str = "SELECT string_agg(subsynccommit, ',' ORDER BY subname) FROM pg_subscription";

fn wait_for(cluster: &Cluster, member: usize, query: &str, expected: &str) -> Result<()> {
    wait_until(query, WAIT_TIMEOUT, || match cluster.sql(member, query) {
        Ok(found) if found == [expected] => Ok(()),
        seen => Err(format!("{seen:?}, not {expected}")),
    })
}

#[test]
fn a_subscriber_receives_no_discarded_row_and_cannot_hold_up_a_restart() -> Result<()> {
    const SUBSCRIBER: usize = 3;
    const ROWS: &str = "SELECT string_agg(id::text, ',' ORDER BY id) FROM t";
    let builder = ClusterBuilder::new("publisher").members(4, 0).major(17);
    let builder = builder.setting("parameters = { wal_level = \"logical\" }");
    let mut cluster = builder.joining_later(1).make()?;
    for member in &mut cluster.members[..SUBSCRIBER] {
        member.start()?;
    }
    let retry = "wal_retrieve_retry_interval = 200ms";
    UnmanagedServer::start(&cluster.members[SUBSCRIBER], &["--no-sync"], retry)?;
    let old = cluster.wait_streaming(2, WAIT_TIMEOUT)?;
    for member in [SUBSCRIBER, old] {
        cluster.sql(member, "CREATE TABLE t (id int PRIMARY KEY)")?;
    }
    let publish = "CREATE PUBLICATION p FOR TABLE t; CREATE UNLOGGED TABLE u AS SELECT 'kept'";
    cluster.sql(old, publish)?;
    let address = |member: usize| cluster.members[member].host.address.clone();
    let subscribe = format!(
        "CREATE SUBSCRIPTION s CONNECTION 'host={} user=postgres connect_timeout=2 \
         target_session_attrs=read-write' PUBLICATION p",
        [0, 1, 2].map(address).join(",")
    );
    let standbys = Cut::Peers([(old + 1) % 3, (old + 2) % 3].map(address).into());
    cluster.sql(SUBSCRIBER, &subscribe)?;
    let option =
        "SELECT (failover AND active)::text FROM pg_replication_slots WHERE slot_name = 's'";
    wait_for(&cluster, old, option, "true")?;
    cluster.sql(old, "INSERT INTO t VALUES (1)")?;
    wait_for(&cluster, SUBSCRIBER, ROWS, "1")?;

    cluster.members[SUBSCRIBER].host.freeze()?;
    cluster.sql(old, "INSERT INTO t VALUES (2)")?;
    cluster.ctl(&["restart", &cluster.members[old].name, "--yes"])?;
    cluster.members[SUBSCRIBER].host.thaw()?;
    wait_for(&cluster, old, "TABLE u", "kept")?;
    wait_for(&cluster, SUBSCRIBER, ROWS, "1,2")?;
    cluster.ctl(&["wait", "--healthy"])?;

    // The primary still reaches its subscriber, until it is replaced.
    cluster.members[old].cut(&standbys)?;
    cluster.sql(
        old,
        "SET synchronous_commit = local; INSERT INTO t VALUES (3)",
    )?;
    let new = cluster.wait_other_primary(old, 2 * WAIT_TIMEOUT)?;
    cluster.members[old].kill_host()?;
    cluster.sql(new, "INSERT INTO t VALUES (4)")?;
    wait_for(&cluster, SUBSCRIBER, ROWS, "1,2,4")?;
    cluster.remove()
}

#[test]
fn a_subscription_with_default_options_loses_no_row_in_a_failover() -> Result<()> {
    const PUBLISHER: usize = 3;
    const COUNT: &str = "SELECT count(*)::text FROM written";
    let builder = ClusterBuilder::new("subscriber").members(4, 0);
    let mut cluster = builder.joining_later(1).make()?;
    for member in &mut cluster.members[..PUBLISHER] {
        member.start()?;
    }
    let publisher = &cluster.members[PUBLISHER];
    UnmanagedServer::start(publisher, &["--no-sync"], "wal_level = logical")?;
    let old = cluster.wait_streaming(2, WAIT_TIMEOUT)?;
    let quorum = "SELECT count(*)::text FROM pg_stat_replication WHERE sync_state = 'quorum'";
    wait_for(&cluster, old, quorum, "2")?;
    for member in [PUBLISHER, old] {
        cluster.sql(member, writer::TABLE)?;
    }
    cluster.sql(PUBLISHER, "CREATE PUBLICATION p FOR TABLE written")?;
    let writers = cluster.pinned_writers(PUBLISHER, 1);
    let subscribe = format!(
        "CREATE SUBSCRIPTION s CONNECTION 'host={} user=postgres' PUBLICATION p",
        publisher.host.address
    );
    cluster.sql(old, &subscribe)?;
    let state = "SELECT srsubstate::text FROM pg_subscription_rel";
    wait_for(&cluster, old, state, "r")?;

    // The primary still reaches its publisher, until it is replaced.
    let standbys = (0..PUBLISHER).filter(|member| *member != old);
    let standbys = standbys.map(|member| cluster.members[member].host.address.clone());
    cluster.members[old].cut(&Cut::Peers(standbys.collect()))?;
    let new = cluster.wait_other_primary(old, 2 * WAIT_TIMEOUT)?;
    cluster.members[old].kill_host()?;
    writers.stop();
    wait_for(
        &cluster,
        new,
        COUNT,
        &cluster.sql(PUBLISHER, COUNT)?.concat(),
    )?;
    cluster.remove()
}

#[test]
fn subscriptions_are_made_synchronous_unless_their_loss_is_accepted() -> Result<()> {
    let cluster = ClusterBuilder::new("subscriptions").start()?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.sql(primary, "CREATE DATABASE closed")?;
    for (database, name, options) in [
        ("postgres", "a", ""),
        ("closed", "\"b's\"", ", synchronous_commit = local"),
        ("postgres", "c", ", synchronous_commit = remote_apply"),
    ] {
        let create = format!(
            "CREATE SUBSCRIPTION {name} CONNECTION 'dbname=none' PUBLICATION p \
             WITH (connect = false, slot_name = NONE{options})"
        );
        cluster.sql_in(primary, database, &create)?;
    }
    wait_for(&cluster, primary, LEVELS, "on,on,remote_apply")?;

    let accept = ["settings", "set", "accept_subscription_loss=true"];
    ensure!(cluster.ctl(&accept).is_err(), "it needs no --yes");
    let printed = cluster.ctl(&[&accept[..], &["--yes"]].concat())?;
    ensure!(printed.contains("a failover may lose"), "{printed}");
    let lower = "ALTER SUBSCRIPTION \"b's\" SET (synchronous_commit = off)";
    let bypass = "in database closed: synchronous_commit=off";
    wait_until("the history has the choice", WAIT_TIMEOUT, || {
        // The primary may not have applied the setting yet.
        let history = cluster.sql_in(primary, "closed", lower);
        match history.and_then(|_| cluster.ctl(&["history", "--verbose", "-o", "json"])) {
            Ok(text) if text.contains(bypass) => Ok(()),
            seen => Err(format!("{seen:?}")),
        }
    })?;
    ensure!(cluster.sql(primary, LEVELS)? == ["on,off,remote_apply"]);

    cluster.sql(primary, "ALTER DATABASE closed ALLOW_CONNECTIONS false")?;
    cluster.ctl(&["settings", "set", "accept_subscription_loss="])?;
    wait_for(&cluster, primary, LEVELS, "on,on,remote_apply")?;
    cluster.remove()
}
