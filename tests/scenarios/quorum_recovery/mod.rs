//! Recovers from the permanent loss of the Raft majority, with the commands of
//! docs/runbooks/lost-quorum.md.

mod archive;

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use cluster_tests::cluster::member::{POSTGRES_PORT, fingerprint};
use cluster_tests::{Cluster, ClusterBuilder, Cut, Runbook, WAIT_TIMEOUT, holds_for, wait_until};
use serde_json::Value;

const DRY_RUN: &str = "clusterctl recover --lost LOST --dry-run";
const RECOVER: &str = "clusterctl recover --lost LOST --fenced";
const SUPERSEDED: &str = "the cluster was recovered without this member";
const COUNT: &str = "SELECT count(*)::text FROM kept";

/// The runbook, for the loss of these members.
fn runbook(cluster: &Cluster, lost: &[usize]) -> Result<Runbook> {
    let mut book = Runbook::read("runbooks/lost-quorum.md")?;
    book.set("LOST", &names(cluster, lost));
    Ok(book)
}

fn follow(cluster: &Cluster, book: &Runbook, command: &str) -> Result<String> {
    book.run(cluster, command, &["--yes"])
}

fn require_failure(result: Result<String>, code: u8, text: &str) -> Result<()> {
    let message = match result {
        Ok(output) => bail!("expected `{text}`, but the command succeeded: {output}"),
        Err(error) => format!("{error:#}"),
    };
    ensure!(
        message.contains(text) && message.contains(&format!("exit status: {code}")),
        "expected `{text}` and exit code {code}: {message}"
    );
    Ok(())
}

fn names(cluster: &Cluster, members: &[usize]) -> String {
    let names = members.iter().map(|at| cluster.members[*at].name.as_str());
    names.collect::<Vec<_>>().join(",")
}

fn wait_for_value(cluster: &Cluster, member: usize, sql: &str, wanted: &str) -> Result<()> {
    wait_until(sql, WAIT_TIMEOUT, || match cluster.sql(member, sql) {
        Ok(found) if found == [wanted] => Ok(()),
        other => Err(format!("{other:?}")),
    })
}

fn wait_until_superseded(cluster: &Cluster, member: usize, times: usize) -> Result<()> {
    let member = &cluster.members[member];
    wait_until("the lost member stops", WAIT_TIMEOUT, || {
        let log = fs::read_to_string(member.log()).map_err(|error| error.to_string())?;
        let found = log.matches(SUPERSEDED).count();
        if found >= times && member.postgres_processes().is_empty() {
            Ok(())
        } else {
            Err(format!("{} logged it {found} times", member.name))
        }
    })
}

#[test]
fn one_survivor_keeps_settings_and_archived_rows_and_excludes_the_lost_hosts() -> Result<()> {
    let mut cluster = ClusterBuilder::new("recover").repository().start()?;
    cluster.expect_error(SUPERSEDED);
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let survivor = (primary + 1) % 3;
    let lost = [primary, (primary + 2) % 3];
    let mut book = runbook(&cluster, &lost)?;
    cluster.ctl(&["settings", "set", "parameters.work_mem=16MB", "--yes"])?;
    let backup = follow(&cluster, &book, "clusterctl backup create")?;
    cluster.sql(
        primary,
        "CREATE TABLE kept AS SELECT generate_series(1, 100) AS id",
    )?;
    wait_for_value(&cluster, survivor, COUNT, "100")?;
    require_failure(follow(&cluster, &book, RECOVER), 3, "a quorum")
        .context("recover while a quorum answers")?;

    // Only the lost members and the archive get the next rows.
    let database_port = Cut::PeersPort(cluster.peers_of(survivor), POSTGRES_PORT);
    cluster.members[survivor].cut(&database_port)?;
    cluster.sql(primary, "INSERT INTO kept SELECT generate_series(101, 200)")?;
    cluster.wait_archived()?;
    for member in lost {
        cluster.members[member].kill_host()?;
    }
    ensure!(
        cluster.sql(survivor, COUNT)? == ["100"],
        "the survivor is not behind"
    );
    require_failure(
        follow(&cluster, &runbook(&cluster, &[primary])?, RECOVER),
        3,
        "neither named as lost",
    )
    .context("recover without naming every lost member")?;

    let state_dir = cluster.members[survivor].state_dir();
    let plan = follow(&cluster, &book, DRY_RUN).context("dry run")?;
    ensure!(plan.contains("Data loss:     unknown"), "{plan}");
    ensure!(
        !state_dir.join("raft.next").exists() && !state_dir.join("raft/recovery").exists(),
        "the dry run stored a plan"
    );
    let result = follow(&cluster, &book, RECOVER).context("recover")?;
    ensure!(!result.contains("was not replayed"), "{result}");
    cluster.members[survivor].heal()?;
    ensure!(cluster.primaries() == [survivor], "{}", cluster.describe());
    wait_for_value(&cluster, survivor, COUNT, "200").context("rows from the archive")?;
    cluster.sql(survivor, "INSERT INTO kept VALUES (201)")?;
    follow(&cluster, &book, "clusterctl status")?;
    let history = follow(&cluster, &book, "clusterctl history")?;
    ensure!(history.contains("quorum-recovered"), "{history}");

    cluster.members[survivor].kill_host()?;
    cluster.members[survivor].start()?;
    cluster
        .wait_primary(WAIT_TIMEOUT)
        .context("restart of the survivor")?;
    wait_for_value(&cluster, survivor, "SHOW work_mem", "16MB")?;
    let history = cluster.ctl(&["history", "-o", "tsv"])?;
    ensure!(history.contains("work_mem"), "{history}");
    let listed = cluster.ctl(&["backup", "list", "-o", "tsv"])?;
    let mut cells = listed.lines().skip(1).flat_map(|row| row.split('\t'));
    ensure!(
        cells.any(|cell| cell.len() > 12 && backup.contains(cell)),
        "{backup} is not in {listed}"
    );

    // The lost hosts are a majority of the old group.
    let tables = |cluster: &Cluster| fingerprint(&cluster.members[primary].data_dir().join("base"));
    let before = tables(&cluster)?;
    for member in lost {
        cluster.members[member].start()?;
    }
    for member in lost {
        wait_until_superseded(&cluster, member, 1)?;
    }
    cluster.members[primary].kill_host()?;
    cluster.isolate(primary)?;
    cluster.members[primary].start()?;
    wait_until_superseded(&cluster, primary, 2).context("restart behind a partition")?;
    holds_for(
        "no lost host runs PostgreSQL",
        Duration::from_secs(2),
        || match lost.map(|member| cluster.members[member].postgres_processes()) {
            [first, second] if first.is_empty() && second.is_empty() => Ok(()),
            running => Err(format!("{running:?}")),
        },
    )?;
    ensure!(
        tables(&cluster)? == before,
        "the data of a lost host changed"
    );

    let returning = lost[1];
    let member = &mut cluster.members[returning];
    member.kill_host()?;
    let forget = book.arguments("clusterd --forget-cluster")?;
    let forget: Vec<&str> = forget.iter().map(String::as_str).chain(["--yes"]).collect();
    let (is_done, output) = member.run_daemon(&forget)?;
    ensure!(is_done && output.contains("clusterctl recover"), "{output}");
    fs::rename(member.data_dir(), member.data_dir().with_extension("old"))?;
    member.start()?;
    book.set("NAME", &names(&cluster, &[returning]));
    wait_until("the member is added", WAIT_TIMEOUT, || {
        follow(&cluster, &book, "clusterctl members add NAME").map_err(|error| format!("{error:#}"))
    })?;
    wait_for_value(&cluster, returning, COUNT, "201").context("the added member")?;
    // The other scenarios of this directory run the prune and the change of mode.
    book.require_all_executed(&[
        "clusterctl members remove",
        "clusterctl failover --to NAME",
        "clusterctl settings set mode=sync",
        "clusterd-backup prune --repository REPOSITORY --keep-window WINDOW --yes",
    ])?;
    cluster.finish()
}

#[test]
fn interrupted_recovery_of_two_survivors_is_resumed_and_keeps_strict_mode() -> Result<()> {
    let builder = ClusterBuilder::new("resume").members(2, 3).mode("strict");
    let mut cluster = builder.start()?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.sql(
        primary,
        "CREATE TABLE kept AS SELECT generate_series(1, 100) AS id",
    )?;
    let (standby, witness) = (1 - primary, 4);
    let lost = [primary, 2, 3];
    let book = runbook(&cluster, &lost)?;
    for member in lost {
        cluster.members[member].kill_host()?;
    }
    let plan = follow(&cluster, &book, DRY_RUN).context("dry run")?;
    ensure!(plan.contains("writes will block"), "{plan}");

    // The second survivor cannot build its new store.
    let obstacle = cluster.members[witness].state_dir().join("raft.building");
    fs::write(&obstacle, "")?;
    require_failure(follow(&cluster, &book, RECOVER), 7, "repeat the command")
        .context("first attempt")?;
    fs::remove_file(&obstacle)?;
    cluster.members[standby].kill_host()?;
    cluster.members[standby].start()?;
    wait_until("the first plan is found", WAIT_TIMEOUT, || {
        let output = book
            .run(&cluster, DRY_RUN, &["-o", "json"])
            .map_err(|error| format!("{error:#}"))?;
        match serde_json::from_str::<Value>(&output) {
            Ok(plan) if plan["is_resumed"] == true && plan["generation"] == 2 => Ok(()),
            _ => Err(output),
        }
    })?;

    require_failure(follow(&cluster, &book, RECOVER), 7, "mode strict")
        .context("second attempt")?;
    ensure!(cluster.primaries().is_empty(), "{}", cluster.describe());
    follow(&cluster, &book, "clusterctl settings set mode=sync")?;
    let result = follow(&cluster, &book, RECOVER).context("third attempt")?;
    ensure!(result.contains("Recovered as generation 2"), "{result}");
    wait_for_value(&cluster, standby, COUNT, "100")?;
    cluster.sql(standby, "INSERT INTO kept VALUES (101)")?;
    cluster.finish()
}
