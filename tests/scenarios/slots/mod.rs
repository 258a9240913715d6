//! Replication slots, and their copies that follow the primary.

pub mod logical_slots;

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, wait_until};
use serde_json::Value;

/// A logical decoding consumer of table `t`.
#[derive(Default)]
struct Consumer {
    rows: BTreeSet<u64>,
}

impl Consumer {
    /// Consumes all changes, or at most `most`, which advances the slot.
    fn take(&mut self, cluster: &Cluster, member: usize, most: Option<u32>) -> Result<()> {
        let most = most.map_or_else(|| "NULL".to_owned(), |most| most.to_string());
        let ask = format!("SELECT data FROM pg_logical_slot_get_changes('cdc', NULL, {most})");
        for line in cluster.sql(member, &ask)? {
            if let Some((_, row)) = line.split_once("INSERT: i[bigint]:") {
                self.rows.insert(row.trim().parse()?);
            }
        }
        Ok(())
    }
}

fn insert(cluster: &Cluster, member: usize, rows: u32) -> Result<()> {
    for _ in 0..rows {
        cluster.sql(member, "INSERT INTO t DEFAULT VALUES")?;
    }
    Ok(())
}

/// The number of members on which both slots are usable.
fn ready(cluster: &Cluster) -> Result<usize> {
    let status: Value = serde_json::from_str(&cluster.ctl(&["status", "-o", "json"])?)?;
    let is_ready = |member: &&Value| {
        let slots = member["slots"].as_array().into_iter().flatten();
        let mut good = slots.filter(|it| it["is_permanent"] == true && it["trouble"].is_null());
        good.by_ref().count() == 2
    };
    let members = status["members"].as_array().into_iter().flatten();
    Ok(members.filter(is_ready).count())
}

/// Consumes changes until every member has both slots.
fn wait_ready(cluster: &Cluster, primary: usize, consumer: &mut Consumer) -> Result<()> {
    wait_until("every member has both slots", 2 * WAIT_TIMEOUT, || {
        let mut poll = || -> Result<usize> {
            insert(cluster, primary, 1)?;
            consumer.take(cluster, primary, None)?;
            ready(cluster)
        };
        match poll().map_err(|error| format!("{error:#}"))? {
            3 => Ok(()),
            members => Err(format!("{members} members have")),
        }
    })
}

#[test]
fn permanent_slot_consumers_continue_after_failover() -> Result<()> {
    consumers_go_on(17)
}

/// These versions do not synchronize logical slots to standbys.
#[test]
fn slot_consumers_continue_before_postgresql_17() -> Result<()> {
    consumers_go_on(15)
}

fn consumers_go_on(major: u32) -> Result<()> {
    let name = format!("slots-{major}");
    let mut cluster = ClusterBuilder::new(&name)
        .major(major)
        .setting("parameters = { wal_level = \"logical\" }")
        .start()?;
    let old = cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.sql(old, "CREATE TABLE t (i bigserial PRIMARY KEY)")?;
    cluster.ctl(&[
        "settings",
        "set",
        "slots.cdc=logical postgres test_decoding",
        "slots.receiver=physical",
    ])?;
    let mut consumer = Consumer::default();
    wait_until("the slot is there", WAIT_TIMEOUT, || {
        consumer
            .take(&cluster, old, None)
            .map_err(|error| format!("{error:#}"))
    })?;
    if major < 17 {
        wait_ready(&cluster, old, &mut consumer)?;
        let installed = "SELECT count(*) FROM pg_replication_slots WHERE slot_name = 'cdc'";
        wait_until("the staged copies are installed", WAIT_TIMEOUT, || {
            let output = cluster.ctl(&["restart", "--pending", "--yes"]);
            let has = |member| cluster.sql(member, installed).is_ok_and(|it| it == ["1"]);
            (0..3).all(has).then_some(()).ok_or(format!("{output:?}"))
        })?;
        cluster.ctl(&["wait", "--healthy"])?;
    }
    wait_ready(&cluster, old, &mut consumer)?;

    // The former primary keeps its copy, although the consumer does not advance.
    if major >= 17 {
        let marker = cluster.members[old]
            .state_dir()
            .join("postgres/logical-slots/cdc.convert");
        wait_until("the primary knows of the copies", WAIT_TIMEOUT, || {
            marker.metadata().map_err(|error| error.to_string())
        })?;
        for to in [(old + 1) % 3, old] {
            cluster.ctl(&[
                "switchover",
                "--candidate",
                &cluster.members[to].name,
                "--yes",
            ])?;
            cluster.ctl(&["wait", "--healthy"])?;
            let kept =
                "SELECT synced AND NOT temporary FROM pg_replication_slots WHERE slot_name = 'cdc'";
            ensure!(cluster.sql(old, kept)? == ["t"]);
        }
        cluster.wait_replicating(WAIT_TIMEOUT)?;
    }

    insert(&cluster, old, 50)?;
    consumer.take(&cluster, old, Some(20))?;
    cluster.members[old].kill_host()?;
    let new = cluster.wait_other_primary(old, WAIT_TIMEOUT)?;
    insert(&cluster, new, 10)?;
    consumer.take(&cluster, new, None)?;
    let rows = cluster.sql(new, "SELECT i FROM t")?;
    let rows: BTreeSet<u64> = rows.iter().filter_map(|row| row.parse().ok()).collect();
    ensure!(
        rows == consumer.rows,
        "missed: {:?}, never there: {:?}",
        rows.difference(&consumer.rows).collect::<Vec<_>>(),
        consumer.rows.difference(&rows).collect::<Vec<_>>()
    );

    // The old primary's leftover slots are replaced by copies.
    cluster.members[old].start()?;
    cluster.wait_replicating(2 * WAIT_TIMEOUT)?;
    wait_ready(&cluster, new, &mut consumer)?;
    cluster.ctl(&["settings", "set", "slots.cdc=", "slots.receiver="])?;
    for member in 0..3 {
        let left = "SELECT slot_name FROM pg_replication_slots WHERE slot_name !~ '^clusterd_'";
        wait_until("the slots are gone", WAIT_TIMEOUT, || {
            match cluster.sql(member, left) {
                Ok(none) if none.is_empty() => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })?;
    }
    cluster.finish()
}

#[test]
fn a_lost_logical_slot_is_not_recreated_by_a_member_that_never_saw_it() -> Result<()> {
    const DEFINITION: &str = "slots.cdc=logical postgres test_decoding";
    const EXISTS: &str = "SELECT 1 FROM pg_replication_slots \
        WHERE slot_name = 'cdc' AND confirmed_flush_lsn IS NOT NULL";
    let wait_created = |cluster: &Cluster, member| {
        wait_until("the slot exists", WAIT_TIMEOUT, || {
            match cluster.sql(member, EXISTS) {
                Ok(rows) if !rows.is_empty() => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
    };
    let mut cluster = ClusterBuilder::new("slots-unseen")
        .major(15)
        .setting("parameters = { wal_level = \"logical\" }")
        .start()?;
    let old = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let absent = (old + 1) % 3;
    let name = cluster.members[absent].name.clone();
    cluster.members[absent].kill_host()?;
    // Only a cluster that has a Raft leader again accepts the change.
    wait_until("the slot is in the settings", WAIT_TIMEOUT, || {
        let set = cluster.ctl(&["settings", "set", DEFINITION]);
        set.map_err(|error| format!("{error:#}"))
    })?;
    wait_created(&cluster, old)?;
    cluster.members[old].kill_host()?;
    cluster.members[absent].start()?;
    cluster.wait_other_primary(old, WAIT_TIMEOUT)?;
    wait_until("the absent member is the primary", WAIT_TIMEOUT, || {
        if cluster.primaries() == [absent] {
            return Ok(());
        }
        let moved = cluster.ctl(&["switchover", "--candidate", &name, "--yes"]);
        moved.map(drop).map_err(|error| format!("{error:#}"))
    })?;

    wait_until("the primary reports the loss", WAIT_TIMEOUT, || {
        let status = cluster.ctl(&["status", "-o", "json"]);
        let status = status.map_err(|error| format!("{error:#}"))?;
        let status: Value = serde_json::from_str(&status).map_err(|error| error.to_string())?;
        let mut members = status["members"].as_array().into_iter().flatten();
        let member = members.find(|member| member["name"] == name.as_str());
        let slots = member.map(|member| member["slots"].to_string());
        match slots {
            Some(slots) if slots.contains("must resynchronize") => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })?;
    ensure!(cluster.sql(absent, EXISTS)?.is_empty(), "it was recreated");

    cluster.ctl(&["settings", "set", "slots.cdc="])?;
    cluster.ctl(&["settings", "set", DEFINITION])?;
    wait_created(&cluster, absent)?;
    cluster.finish()
}

#[test]
fn a_logical_slot_is_refused_where_a_failover_would_lose_it() -> Result<()> {
    let cluster = ClusterBuilder::new("slots-refused").start()?;
    let ask = [
        "settings",
        "set",
        "slots.cdc=logical postgres test_decoding",
    ];
    let output = match cluster.ctl(&ask) {
        Ok(text) => text,
        Err(error) => format!("{error:#}"),
    };
    ensure!(output.contains("requires wal_level = logical"), "{output}");
    let ask = ["settings", "set", "primary.parameters.max_connections=150"];
    let output = match cluster.ctl(&ask) {
        Ok(text) => text,
        Err(error) => format!("{error:#}"),
    };
    ensure!(
        output.contains("every server starts as a standby"),
        "{output}"
    );
    cluster.finish()
}

/// Waits until `status` has the verdict and the text.
fn wait_status(cluster: &Cluster, verdict: &str, text: &str) -> Result<()> {
    wait_until(text, WAIT_TIMEOUT, || {
        let status = cluster.status().unwrap_or_default();
        let line = status.split_whitespace().collect::<Vec<_>>().join(" ");
        (line.contains(verdict) && line.contains(text))
            .then_some(())
            .ok_or(status)
    })
}

fn unsafe_subscriptions_and_undeclared_or_excess_slots_are_reported(
    cluster: &mut Cluster,
) -> Result<()> {
    let old = cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.sql(
        old,
        "CREATE SUBSCRIPTION feed CONNECTION 'dbname=none' PUBLICATION p WITH (connect = false)",
    )?;
    wait_status(cluster, "HEALTHY", "receives no changes")?;
    cluster.sql(old, "ALTER SUBSCRIPTION feed ENABLE")?;
    wait_until(
        "the subscription is synchronous",
        WAIT_TIMEOUT,
        || match cluster.sql(old, "SELECT subsynccommit FROM pg_subscription") {
            Ok(found) if found == ["on"] => Ok(()),
            seen => Err(format!("{seen:?}")),
        },
    )?;
    cluster.sql(
        old,
        "SELECT pg_create_physical_replication_slot('own', true)",
    )?;
    wait_status(cluster, "HEALTHY", "slot own has no consumer")?;
    let own = "SELECT count(*) FROM pg_replication_slots WHERE slot_name = 'own'";
    let wait_own = |cluster: &Cluster, count: &str| {
        wait_until("the copies of the slot", WAIT_TIMEOUT, || {
            let seen = [0, 1, 2].map(|member| cluster.sql(member, own).ok());
            let agree = seen
                .iter()
                .all(|it| it.as_ref().is_some_and(|it| *it == [count]));
            agree.then_some(()).ok_or(format!("{seen:?}"))
        })
    };
    wait_own(cluster, "1")?;

    let slots: Vec<String> = (0..14).map(|i| format!("slots.s{i}=physical")).collect();
    let mut set = vec!["settings", "set"];
    set.extend(slots.iter().map(String::as_str));
    cluster.ctl(&set)?;
    wait_status(cluster, "DEGRADED", "max_replication_slots is 16")?;
    let has_room = "SELECT count(*) <= 14 FROM pg_replication_slots";
    ensure!(cluster.sql(old, has_room)? == ["t"]);
    cluster.ctl(&["restart", "--pending", "--yes"])?;
    wait_status(cluster, "HEALTHY", "slot own has no consumer")?;
    let new = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let declared = "SELECT count(*) FROM pg_replication_slots WHERE slot_name ~ '^s'";
    ensure!(cluster.sql(new, declared)? == ["14"]);
    cluster.sql(new, "SELECT pg_drop_replication_slot('own')")?;
    wait_own(cluster, "0")
}
step!(unsafe_subscriptions_and_undeclared_or_excess_slots_are_reported);
