//! Timeline histories of two sites, and the `pg_hba.conf` lines that admit a site.

use anyhow::{Context, Result, ensure};
use cluster_tests::{Cluster, ClusterBuilder, Sites, WAIT_TIMEOUT, orphans, wait_until};

pub(super) const ROWS: &str = "SELECT string_agg(n::text, ',' ORDER BY n) FROM t";

pub(super) fn one_member(name: &str) -> ClusterBuilder {
    ClusterBuilder::new(name).members(1, 0)
}

pub(super) fn wait_rows(cluster: &Cluster, member: usize, rows: &str) -> Result<()> {
    wait_until(
        &format!("the rows {rows}"),
        2 * WAIT_TIMEOUT,
        || match cluster.sql(member, ROWS) {
            Ok(found) if found == [rows] => Ok(()),
            other => Err(format!("{other:?}\n{}", cluster.describe())),
        },
    )
}

/// The primary's timeline, and the identifiers of the promotions that led to it.
pub(super) fn history(cluster: &Cluster) -> Result<(u32, Vec<String>)> {
    let primary = cluster.wait_primary(WAIT_TIMEOUT)?;
    let query = "SELECT left(pg_walfile_name(pg_current_wal_lsn()), 8)";
    let timeline = cluster.sql(primary, query)?.concat();
    let wal = cluster.members[primary].data_dir().join("pg_wal");
    let text = std::fs::read_to_string(wal.join(format!("{timeline}.history")))?;
    let comments = text.lines();
    let comments = comments.filter_map(|line| line.strip_prefix("# clusterd promotion "));
    let identifiers = comments.filter_map(|rest| rest.split(' ').next());
    Ok((
        u32::from_str_radix(&timeline, 16)?,
        identifiers.map(str::to_owned).collect(),
    ))
}

#[test]
fn a_drill_does_not_spoil_the_archive_of_a_later_promotion() -> Result<()> {
    let mut sites = Sites::start(one_member("drill-a"), one_member("drill-b").repository())?;
    sites.first.sql(0, "CREATE TABLE t AS SELECT 1 AS n")?;
    wait_rows(&sites.second, 0, "1").context("replicate to the second site")?;
    let (_, common) = history(&sites.first)?;

    let promoted = sites.second.ctl(&["promote-cluster", "--yes"]);
    promoted.context("promote for the drill")?;
    let (drill_timeline, drill) = history(&sites.second)?;
    sites.second.sql(0, "INSERT INTO t VALUES (-1)")?;
    sites.second.wait_archived().context("archive the drill")?;

    sites.first.sql(0, "INSERT INTO t VALUES (2)")?;
    let first = Sites::address(&sites.first);
    let closed = format!("{}:1", sites.first.members[0].host.address);
    let setting = format!("standby_cluster={closed}");
    for dry_run in [
        ["demote-cluster", "--to", closed.as_str(), "--dry-run"],
        ["settings", "set", setting.as_str(), "--dry-run"],
    ] {
        let error = sites.second.ctl(&dry_run).err();
        let error = format!("{:#}", error.context("a closed port was approved")?);
        ensure!(error.contains("could not query the other site"), "{error}");
    }
    let dry_run = ["demote-cluster", "--to", first.as_str(), "--dry-run"];
    wait_until("a dry run that passes", WAIT_TIMEOUT, || {
        let result = sites.second.ctl(&dry_run);
        result.map_err(|error| format!("{error:#}"))
    })?;
    let demoted = sites
        .second
        .ctl(&["demote-cluster", "--to", &first, "--yes"]);
    demoted.context("demote after the drill")?;
    wait_rows(&sites.second, 0, "1,2").context("follow the first site again")?;
    Sites::wait_standby_leader(&sites.second, WAIT_TIMEOUT)?;

    sites.first.members[0].kill_host()?;
    let promoted = sites.second.ctl(&["promote-cluster", "--yes"]);
    promoted.context("promote after the loss of the first site")?;
    let (timeline, last) = history(&sites.second)?;
    ensure!(
        timeline > drill_timeline,
        "timeline {timeline} follows the drill's timeline {drill_timeline}"
    );
    for own in [&drill, &last] {
        ensure!(
            !common.is_empty() && own.starts_with(&common) && own.len() == common.len() + 1,
            "{own:?} does not add one identifier to {common:?}"
        );
    }
    ensure!(
        drill != last,
        "two promotions share an identifier: {last:?}"
    );

    let backup = sites.second.ctl(&["backup", "create"]);
    backup.context("take a backup")?;
    sites.second.sql(0, "INSERT INTO t VALUES (3)")?;
    sites.second.wait_archived()?;
    let copy = sites.second.restore("latest", &["--latest"]);
    let copy = copy.context("restore the new backup")?;
    let rows = copy.sql(ROWS)?;
    ensure!(rows == ["1,2,3"], "the restored copy has {rows:?}");
    copy.remove()?;
    sites.finish_with(&["site-diverged-copy"])
}

#[test]
fn an_archive_only_standby_follows_across_skipped_timeline_ids() -> Result<()> {
    let second = ClusterBuilder::new("skip-b").members(2, 1).repository();
    let mut sites = Sites::start(one_member("skip-a"), second)?;
    let leader = Sites::wait_standby_leader(&sites.second, WAIT_TIMEOUT)?;
    let standby = 1 - leader;
    sites.first.sql(0, "CREATE TABLE t AS SELECT 1 AS n")?;
    wait_rows(&sites.second, standby, "1").context("replicate to the second site")?;
    let (before, _) = history(&sites.first)?;

    sites.second.members[standby].kill_host()?;
    sites.first.members[0].kill_host()?;
    let second = &mut sites.second;
    let name = second.members[standby].name.clone();
    let tag = [
        "settings",
        "set",
        "--member",
        &name,
        "nostream=true",
        "--yes",
    ];
    wait_until("the tag is set", WAIT_TIMEOUT, || {
        second.ctl(&tag).map_err(|error| format!("{error:#}"))
    })?;
    let promoted = second.ctl(&["promote-cluster", "--yes"]);
    promoted.context("promote the second site")?;
    let (timeline, _) = history(second)?;
    ensure!(timeline > before + 1, "no id was skipped: {timeline}");
    second.sql(leader, "INSERT INTO t VALUES (2)")?;
    second.wait_archived()?;

    second.members[standby].start()?;
    wait_rows(second, standby, "1,2").context("replay the archive")?;
    let receivers = second.sql(standby, "SELECT count(*) FROM pg_stat_wal_receiver")?;
    ensure!(receivers == ["0"], "the standby streams");
    sites.finish()
}

#[test]
fn a_shadowed_hba_line_is_reported() -> Result<()> {
    let cluster = one_member("shadowed").start()?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    let wait_reported = |expected: &[&str]| {
        wait_until("the report of shadowed lines", WAIT_TIMEOUT, || {
            let screen = cluster.status().map_err(|error| format!("{error:#}"))?;
            let words = screen.split_whitespace().collect::<Vec<_>>().join(" ");
            let keys = ["hba.10", "hba.20", "hba.30"].into_iter();
            let reported: Vec<&str> = keys
                .filter(|key| words.contains(&format!("{key} can never match")))
                .collect();
            if reported == expected {
                Ok(())
            } else {
                Err(screen)
            }
        })
    };
    let output = cluster.ctl(&[
        "settings",
        "set",
        "hba.10=host replication all 192.0.2.0/24 reject",
        "hba.20=host replication replicator 192.0.2.8/32 scram-sha-256",
        "hba.30=host replication replicator 198.51.100.0/24 scram-sha-256",
        "--yes",
    ])?;
    ensure!(output.contains("hba.20 can never match"), "{output}");
    wait_reported(&["hba.20"]).context("report only the shadowed line")?;
    let healthy = cluster.ctl(&["wait", "--healthy"]);
    healthy.context("wait with a shadowed line")?;
    let doctor = orphans::output(&mut cluster.ctl_command(&["doctor", "-o", "tsv"])?)?;
    let doctor = String::from_utf8_lossy(&doctor.stdout);
    ensure!(doctor.contains("hba-order\twarning"), "{doctor}");
    cluster.ctl(&["settings", "set", "hba.10=", "--yes"])?;
    wait_reported(&[]).context("clear the report")?;
    cluster.finish()
}
