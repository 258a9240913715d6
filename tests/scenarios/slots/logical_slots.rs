//! Logical slots that consumers create for themselves follow the primary, and are kept while there is room.

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, wait_until};

const LOGICAL: &str = "parameters = { wal_level = \"logical\", max_prepared_transactions = 2 }";
const NAMES: &str =
    "SELECT slot_name::text FROM pg_replication_slots WHERE plugin IS NOT NULL ORDER BY 1";

fn create(cluster: &Cluster, primary: usize, slot: &str, options: &str) -> Result<()> {
    let create =
        format!("SELECT pg_create_logical_replication_slot('{slot}', 'test_decoding'{options})");
    cluster.sql_in(primary, "cdc", &create).map(drop)
}

fn insert(cluster: &Cluster, primary: usize, row: u32) -> Result<()> {
    let insert = format!("INSERT INTO t VALUES ({row})");
    cluster.sql_in(primary, "cdc", &insert).map(drop)
}

/// Consumes the slot's changes, which must be the insertions of exactly these rows.
fn require_changes(cluster: &Cluster, primary: usize, slot: &str, rows: &[&str]) -> Result<()> {
    let consume = format!(
        "SELECT split_part(data, ':', 4) FROM pg_logical_slot_get_changes('{slot}', NULL, NULL) \
         WHERE data ~ 'INSERT'"
    );
    let found = cluster.sql_in(primary, "cdc", &consume)?;
    ensure!(found == rows, "{slot} has {found:?} instead of {rows:?}");
    Ok(())
}

fn wait_for(what: &str, check: impl Fn() -> Result<()>) -> Result<()> {
    wait_until(what, 2 * WAIT_TIMEOUT, || {
        check().map_err(|error| format!("{error:#}"))
    })
}

fn wait_copied(cluster: &Cluster, slot: &str) -> Result<()> {
    let names: Vec<&str> = cluster.members.iter().map(|it| it.name.as_str()).collect();
    let line = format!("{slot}: on {}\n", names.join(", "));
    wait_for("every member has the slot", || {
        let status = cluster.status()?;
        ensure!(status.contains(&line), "{status}");
        Ok(())
    })
}

fn prepare(cluster: &Cluster) -> Result<usize> {
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.sql(primary, "CREATE DATABASE cdc")?;
    cluster.sql_in(primary, "cdc", "CREATE TABLE t (i int)")?;
    Ok(primary)
}

fn switch_over(cluster: &Cluster, to: usize) -> Result<()> {
    let name = &cluster.members[to].name;
    cluster.ctl(&["switchover", "--candidate", name, "--yes"])?;
    ensure!(cluster.wait_replicating(WAIT_TIMEOUT)? == to);
    Ok(())
}

fn undeclared_slots_follow_a_switchover_until_they_are_dropped(
    cluster: &mut Cluster,
) -> Result<()> {
    let old = prepare(cluster)?;
    let new = (old + 1) % 3;
    create(cluster, old, "early", "")?;
    create(cluster, old, "dropped", "")?;
    insert(cluster, old, 1)?;
    wait_copied(cluster, "early")?;
    // The standbys are given no time to learn of these.
    cluster.sql(old, "SELECT pg_drop_replication_slot('dropped')")?;
    create(cluster, old, "late", "")?;
    require_changes(cluster, old, "early", &["1"])?;
    insert(cluster, old, 2)?;
    switch_over(cluster, new)?;
    ensure!(cluster.sql(new, NAMES)? == ["early", "late"]);
    insert(cluster, new, 3)?;
    for slot in ["early", "late"] {
        require_changes(cluster, new, slot, &["2", "3"])?;
    }

    // The former primary's slots have become copies.
    insert(cluster, new, 4)?;
    switch_over(cluster, old)?;
    require_changes(cluster, old, "late", &["4"])?;
    cluster.sql(old, "SELECT pg_drop_replication_slot('late')")?;
    wait_for("the copy is dropped", || {
        ensure!(cluster.sql(new, NAMES)? == ["early"]);
        Ok(())
    })?;
    cluster.sql(old, "DROP DATABASE cdc WITH (FORCE)")?;
    wait_for("no member has a copy", || {
        let status = cluster.status()?;
        ensure!(!status.contains("early:"), "{status}");
        Ok(())
    })
}
step!(undeclared_slots_follow_a_switchover_until_they_are_dropped);

#[test]
fn slots_reach_a_new_clone_and_survive_a_failover_before_17() -> Result<()> {
    slots_reach_a_new_clone_and_survive_a_failover(
        15,
        &[("plain", ""), ("prepared", ", false, true")],
    )
}

#[test]
fn slots_reach_a_new_clone_and_survive_a_failover_from_17_on() -> Result<()> {
    let slots = [
        ("plain", ""),
        ("prepared", ", false, true"),
        ("synced", ", failover => true"),
    ];
    slots_reach_a_new_clone_and_survive_a_failover(18, &slots)
}

/// The consumers are away throughout, so their WAL is older than the clones.
fn slots_reach_a_new_clone_and_survive_a_failover(
    major: u32,
    slots: &[(&str, &str)],
) -> Result<()> {
    let builder = ClusterBuilder::new(&format!("own-slots-{major}")).major(major);
    let mut cluster = builder.setting(LOGICAL).start()?;
    let old = prepare(&cluster)?;
    for (slot, options) in slots {
        create(&cluster, old, slot, options)?;
    }
    insert(&cluster, old, 1)?;
    let standbys = [(old + 1) % 3, (old + 2) % 3];
    let mut servers = Vec::new();
    for standby in standbys {
        cluster.ctl(&["reinit", &cluster.members[standby].name, "--yes"])?;
        cluster.wait_replicating(WAIT_TIMEOUT)?;
        servers.push(cluster.members[standby].postmaster_pid()?);
    }
    insert(&cluster, old, 2)?;
    for (slot, _) in slots {
        wait_copied(&cluster, slot)?;
    }
    cluster.ctl(&["wait", "--healthy"])?;
    for (standby, server) in standbys.into_iter().zip(servers) {
        ensure!(
            cluster.members[standby].postmaster_pid()? == server,
            "it was restarted"
        );
    }

    let end = cluster
        .sql(old, "SELECT pg_current_wal_lsn()::text")?
        .remove(0);
    cluster.members[old].kill_host()?;
    let new = cluster.wait_other_primary(old, WAIT_TIMEOUT)?;
    wait_for("the new primary accepts writes", || {
        insert(&cluster, new, 3)
    })?;
    for (slot, _) in slots {
        require_changes(&cluster, new, slot, &["1", "2", "3"])?;
    }
    let two_phase = "SELECT slot_name::text FROM pg_replication_slots WHERE two_phase";
    ensure!(cluster.sql(new, two_phase)? == ["prepared"]);
    // A consumer that had read more than the standbys would resume after the WAL that it knows.
    let is_beyond = format!(
        "SELECT pg_current_wal_lsn() - '{end}' >= pg_size_bytes(current_setting('wal_segment_size'))"
    );
    ensure!(cluster.sql(new, &is_beyond)? == ["t"]);

    cluster.members[old].start()?;
    cluster.wait_replicating(2 * WAIT_TIMEOUT)?;
    insert(&cluster, new, 4)?;
    switch_over(&cluster, old)?;
    for (slot, _) in slots {
        require_changes(&cluster, old, slot, &["4"])?;
    }
    if major >= 18 {
        cluster.ctl(&[
            "settings",
            "set",
            "parameters.output_plugin_libraries=pgoutput",
        ])?;
        wait_for("the refused plugin is reported", || {
            let status = cluster.status()?;
            ensure!(
                status.contains("DEGRADED") && status.contains("test_decoding"),
                "{status}"
            );
            Ok(())
        })?;
        cluster.ctl(&["settings", "set", "parameters.output_plugin_libraries="])?;
    }
    cluster.finish()
}

#[test]
fn a_slot_is_invalidated_only_when_the_volume_is_nearly_full() -> Result<()> {
    let builder = ClusterBuilder::new("slot-space").small_disks(600);
    let limits = "parameters = { wal_level = \"logical\", max_wal_size = \"32MB\", \
                  min_wal_size = \"32MB\", wal_keep_size = 0 }";
    let cluster = builder.setting(limits).start()?;
    let primary = prepare(&cluster)?;
    ensure!(cluster.sql(primary, "SHOW max_slot_wal_keep_size")? == ["-1"]);
    create(&cluster, primary, "away", "")?;
    wait_copied(&cluster, "away")?;
    let retained = "SELECT div(pg_current_wal_lsn() - restart_lsn, 1048576)::text \
                    FROM pg_replication_slots WHERE slot_name = 'away' AND wal_status <> 'lost'";
    let mut most = 0;
    wait_until("the slot is given up", 4 * WAIT_TIMEOUT, || {
        let write = || -> Result<Vec<String>> {
            insert(&cluster, primary, 1)?;
            cluster.sql(primary, "SELECT pg_switch_wal()::text")?;
            cluster.sql(primary, retained)
        };
        let Some(megabytes) = write().map_err(|error| format!("{error:#}"))?.pop() else {
            return Ok(());
        };
        most = megabytes.parse().unwrap_or(most);
        Err(format!("it retains {megabytes} MB"))
    })?;
    ensure!(most > 450, "it was given up at {most} MB");
    wait_for("the loss is reported", || {
        let status = cluster.status()?;
        ensure!(
            status.contains("DEGRADED") && status.contains("invalidated"),
            "{status}"
        );
        Ok(())
    })?;
    cluster.sql(primary, "SELECT pg_drop_replication_slot('away')")?;
    ensure!(cluster.wait_replicating(WAIT_TIMEOUT)? == primary);
    cluster.finish()
}
