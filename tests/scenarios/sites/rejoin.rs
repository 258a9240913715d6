//! A replaced site rejoins without losing its diverged data, and a different database at the source's
//! address is refused.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use cluster_tests::cluster::host::Host;
use cluster_tests::{ClusterBuilder, Member, Sites, WAIT_TIMEOUT, orphans, wait_until};

use super::history::{ROWS, one_member, wait_rows};

/// The directories that a copy or a clone has left next to the data directory.
fn kept_directories(member: &Member) -> Result<Vec<PathBuf>> {
    let mut kept = Vec::new();
    for entry in std::fs::read_dir(member.volume())? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with("data.") {
            kept.push(entry.path());
        }
    }
    Ok(kept)
}

/// Starts a copy of diverged data as the manual describes, and runs one query.
fn query_copy(member: &Member, copy: &Path, query: &str) -> Result<String> {
    let pg_ctl = |verb: &str| {
        let mut command = member.host.command_as_postgres(&member.bin.join("pg_ctl"));
        command.args([verb, "-D"]).arg(copy);
        command.arg("-l").arg(copy.join("copy.log"));
        Host::run(command)
    };
    pg_ctl("start")
        .with_context(|| format!("{:?}", std::fs::read_to_string(copy.join("copy.log"))))?;
    let mut psql = member.host.command_as_postgres(&member.bin.join("psql"));
    psql.args(["-XAt", "-d", "postgres", "-c", query, "-h"])
        .arg(copy);
    let output = Host::run(psql);
    pg_ctl("stop")?;
    Ok(output?.trim().to_owned())
}

#[test]
fn replaced_site_never_writes_keeps_its_diverged_data_and_is_rewound() -> Result<()> {
    let mut sites = Sites::paired(one_member("returns"), one_member("replaces"))?;
    sites.first.make_table()?;
    sites.first.sql(0, "CREATE TABLE t AS SELECT 1 AS n")?;
    wait_rows(&sites.second, 0, "1").context("replicate")?;

    sites.cut_link()?;
    sites.first.sql(0, "INSERT INTO t VALUES (-1)")?;
    sites.first.members[0].kill_host()?;
    let promoted = sites.second.ctl(&["promote-cluster", "--yes"]);
    promoted.context("promote the second site")?;
    sites.heal_link()?;
    sites.second.sql(0, "INSERT INTO t VALUES (2)")?;

    let canary = sites.first.canary(0);
    sites.first.members[0].start()?;
    wait_rows(&sites.first, 0, "1,2").context("rejoin the first site")?;
    Sites::wait_standby_leader(&sites.first, WAIT_TIMEOUT)?;
    let written = canary.count();
    canary.stop();
    ensure!(written == 0, "the replaced site accepted {written} writes");

    let member = &sites.first.members[0];
    let log = std::fs::read_to_string(member.log())?;
    ensure!(
        log.contains("rewound the data directory"),
        "it was not rewound"
    );
    let kept = kept_directories(member)?;
    ensure!(kept.len() == 1, "expected only the diverged copy: {kept:?}");
    let path = kept[0].display().to_string();
    wait_until("the copy in `site status`", WAIT_TIMEOUT, || {
        let output = sites.first.ctl(&["site", "status", "-o", "json"]);
        let output = output.map_err(|error| format!("{error:#}"))?;
        output.contains(&path).then_some(()).ok_or(output)
    })?;
    let query = format!("SELECT pg_is_in_recovery(), ({ROWS})");
    let found = query_copy(member, &kept[0], &query).context("read the copy")?;
    ensure!(found == "t|-1,1", "the copy shows {found}");

    let discarded = sites.first.ctl(&["site", "discard", "--yes"]);
    discarded.context("discard the copy")?;
    wait_until(
        "the copy to be removed",
        WAIT_TIMEOUT,
        || match kept_directories(member) {
            Ok(kept) if kept.is_empty() => Ok(()),
            other => Err(format!("{other:?}")),
        },
    )?;
    sites.second.sql(0, "INSERT INTO t VALUES (3)")?;
    wait_rows(&sites.first, 0, "1,2,3").context("replicate after the discard")?;
    sites.finish()
}

#[test]
fn different_database_at_the_source_changes_nothing() -> Result<()> {
    let mut sites = Sites::start(one_member("rebuilt"), one_member("survives"))?;
    sites.first.sql(0, "CREATE TABLE t AS SELECT 1 AS n")?;
    wait_rows(&sites.second, 0, "1").context("replicate")?;
    let postmaster = sites.second.members[0].postmaster_pid()?;

    sites.first.members[0].wipe_disk()?;
    sites.first.members[0].start()?;
    let rebuilt = sites.first.wait_replicating(WAIT_TIMEOUT);
    rebuilt.context("set up the first site again")?;
    let address = &sites.second.members[0].host.address;
    let rule = format!("hba.10=host replication replicator {address}/32 scram-sha-256");
    sites.first.ctl(&["settings", "set", &rule, "--yes"])?;

    let second = &sites.second;
    wait_until("a check that names the cause", WAIT_TIMEOUT, || {
        let command = second.ctl_command(&["doctor", "-o", "tsv"]);
        let mut command = command.map_err(|error| format!("{error:#}"))?;
        let output = orphans::output(&mut command).map_err(|error| error.to_string())?;
        let output = String::from_utf8_lossy(&output.stdout).into_owned();
        output
            .contains("has a different database")
            .then_some(())
            .ok_or(output)
    })?;
    let member = &second.members[0];
    let reinit = second.ctl(&["reinit", &member.name, "--yes"]);
    let error = format!("{:#}", reinit.err().context("the reinit succeeded")?);
    ensure!(error.contains("has a different database"), "{error}");

    wait_rows(second, 0, "1").context("read after the refusal")?;
    ensure!(
        member.postmaster_pid()? == postmaster,
        "PostgreSQL was restarted"
    );
    let kept = kept_directories(member)?;
    ensure!(kept.is_empty(), "something was copied: {kept:?}");
    sites.finish_with(&["active-site-lost", "rejoin", "site-lag-unknown"])
}

#[test]
fn a_member_that_returns_after_the_switch_back_keeps_its_diverged_data() -> Result<()> {
    let first = ClusterBuilder::new("late-a").members(2, 1);
    let mut sites = Sites::paired(first, ClusterBuilder::new("late-b").members(1, 0))?;
    Sites::wait_switchable(&sites.first, &sites.second)?;
    let late = sites.first.wait_replicating(WAIT_TIMEOUT)?;
    sites.cut_link()?;
    sites.first.members[1 - late].kill_host()?;
    sites.first.sql(
        late,
        "SET synchronous_commit = local; CREATE TABLE last AS SELECT 7",
    )?;
    for member in [late, 2] {
        sites.first.members[member].kill_host()?;
    }
    sites.heal_link()?;
    sites.second.ctl(&[
        "handoff",
        "database",
        "--oldest-acceptable",
        "1 hour ago",
        "--yes",
    ])?;
    for member in [1 - late, 2] {
        sites.first.members[member].start()?;
    }
    wait_until("a dry run that passes", 2 * WAIT_TIMEOUT, || {
        sites
            .second
            .ctl(&["site", "switchover", "--dry-run"])
            .map_err(|error| format!("{error:#}"))
    })?;
    sites.second.ctl(&["site", "switchover", "--yes"])?;

    sites.first.members[late].start()?;
    sites.first.wait_replicating(2 * WAIT_TIMEOUT)?;
    let member = &sites.first.members[late];
    let mut copies = kept_directories(member)?;
    copies.retain(|path| path.to_string_lossy().contains("diverged"));
    ensure!(copies.len() == 1, "{copies:?}");
    assert_eq!(query_copy(member, &copies[0], "TABLE last")?.trim(), "7");
    sites.first.ctl(&["site", "discard", "--yes"])?;
    sites.finish_with(&["site-unprotected"])
}
