//! A standby cluster follows another cluster's primary through failovers on both sides, and is
//! promoted.

use anyhow::{Context, Result, ensure};
use cluster_tests::services::haproxy::{Proxy, WRITE_PORT};
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, wait_until};

/// Waits until exactly one member answers 200 on `/standby-leader` and all stream. Returns that
/// member.
fn wait_standby_leader(cluster: &Cluster, among: &[usize]) -> Result<usize> {
    wait_until("one standby leader, all stream", 2 * WAIT_TIMEOUT, || {
        let leads = |member: &usize| {
            let answer = cluster.get(*member, "/standby-leader");
            answer.is_ok_and(|answer| answer.status == 200)
        };
        let leaders: Vec<usize> = among.iter().copied().filter(leads).collect();
        let streams = among.iter().filter(|member| {
            let found = cluster.sql(**member, "SELECT status FROM pg_stat_wal_receiver");
            found.is_ok_and(|found| found == ["streaming"])
        });
        match (leaders.as_slice(), streams.count()) {
            ([leader], streaming) if streaming == among.len() => Ok(*leader),
            other => Err(format!("{other:?}")),
        }
    })
}

fn wait_rows(cluster: &Cluster, members: &[usize], rows: &str) -> Result<()> {
    wait_until(&format!("{rows} rows everywhere"), WAIT_TIMEOUT, || {
        for member in members {
            match cluster.sql(*member, "SELECT count(*) FROM t") {
                Ok(found) if found == [rows] => {}
                other => return Err(format!("{member}: {other:?}")),
            }
        }
        Ok(())
    })
}

#[test]
fn a_standby_cluster_follows_through_failovers_on_both_sides_and_is_promoted() -> Result<()> {
    let mut active = ClusterBuilder::new("active").on_loopback(21).start()?;
    let primary = active.wait_replicating(WAIT_TIMEOUT)?;
    active.sql(primary, "CREATE TABLE t AS SELECT 1 AS n")?;
    let lets_in = "hba.10=host replication replicator 10.2.0.0/16 scram-sha-256";
    active.ctl(&["settings", "set", lets_in, "slots.site_b=physical", "--yes"])?;
    let hosts: Vec<&str> = active
        .members
        .iter()
        .map(|it| it.host.address.as_str())
        .collect();
    let upstream = format!("{}:5432 slot=site_b", hosts.join(","));

    let passive = ClusterBuilder::new("passive").on_loopback(31);
    let setting = format!("standby_cluster = \"{upstream}\"");
    let mut passive = passive.setting(&setting).make()?;
    passive.start_all()?;
    let all = [0, 1, 2];
    let leader = wait_standby_leader(&passive, &all)?;
    wait_rows(&passive, &all, "1")?;
    passive.ctl(&["wait", "--healthy"])?;
    for (command, words) in [
        ("list", "Standby Leader"),
        ("status", "standby cluster, led by"),
        ("status --verbose", "a standby cluster of 127.0.0.21"),
        ("overview", "3 of 3 members are consistent"),
        ("explain", "streams from the remote primary"),
    ] {
        let output = passive.ctl(&command.split(' ').collect::<Vec<_>>())?;
        ensure!(output.contains(words), "{command}: {output}");
    }
    for (path, status) in [
        ("/primary", 503),
        ("/leader", 200),
        ("/replica", 503),
        ("/read-only", 200),
    ] {
        let answer = passive.get(leader, path)?;
        ensure!(answer.status == status, "{path}: {}", answer.status);
    }
    let name = passive.members[(leader + 1) % 3].name.clone();
    let refused = passive.ctl(&["failover", "--to", &name, "--yes"]);
    let refused = format!(
        "{:#}",
        refused.expect_err("a standby cluster has no primary")
    );
    ensure!(
        refused.contains("site switchover") && !refused.contains("promote-cluster"),
        "{refused}"
    );

    let put = passive.send(leader, "PUT", "/config", "{}")?;
    ensure!(put.status == 400, "PUT /config promotes: {}", put.body);
    let restart = r#"{"role": "replica"}"#;
    let restart = passive.send(leader, "POST", "/restart", restart)?;
    ensure!(restart.status == 503, "the standby leader is no replica");

    // The active cluster fails over to a new timeline.
    active.members[primary].kill_host()?;
    let second = active.wait_other_primary(primary, WAIT_TIMEOUT)?;
    active.sql(second, "INSERT INTO t VALUES (2)")?;
    wait_rows(&passive, &all, "2")?;

    // The standby cluster loses its leader.
    passive.members[leader].kill_host()?;
    let others: Vec<usize> = all.into_iter().filter(|it| *it != leader).collect();
    let next = wait_standby_leader(&passive, &others)?;
    active.sql(second, "INSERT INTO t VALUES (3)")?;
    wait_rows(&passive, &others, "3")?;
    passive.members[leader].start()?;
    ensure!(
        wait_standby_leader(&passive, &all)? == next,
        "the one that came back leads"
    );
    wait_rows(&passive, &all, "3")?;

    // The active site is lost, and the standby cluster takes over with all its data.
    for member in &mut active.members {
        member.kill_host()?;
    }
    let dry = passive.ctl(&["promote-cluster", "--dry-run"])?;
    ensure!(dry.contains("both will accept writes"), "{dry}");
    let promoted = passive.ctl(&["promote-cluster", "--yes", "--reason", "site A burns"])?;
    let primary = passive.wait_replicating(WAIT_TIMEOUT).context(promoted)?;
    passive.sql(primary, "INSERT INTO t VALUES (4)")?;
    wait_rows(&passive, &all, "4")?;
    let again = passive.ctl(&["promote-cluster", "--yes"]);
    ensure!(again.is_err(), "it has a primary of its own");

    // It fails over like any other.
    passive.members[primary].kill_host()?;
    let last = passive.wait_other_primary(primary, WAIT_TIMEOUT)?;
    passive.sql(last, "INSERT INTO t VALUES (5)")?;
    passive.members[primary].start()?;
    passive.wait_replicating(2 * WAIT_TIMEOUT)?;
    wait_rows(&passive, &all, "5")?;
    passive.finish()?;
    drop(active);
    Ok(())
}

/// The members' incarnations, which change when a member is cloned.
fn incarnations(cluster: &Cluster) -> Result<Vec<String>> {
    let listed = cluster.ctl(&["members", "list", "-o", "json"])?;
    let listed: serde_json::Value = serde_json::from_str(&listed)?;
    let all = listed.as_array().context("no list")?.iter();
    Ok(all.map(|it| it["incarnation"].to_string()).collect())
}

#[test]
fn clusters_swap_roles_and_reclone_only_after_divergence() -> Result<()> {
    let upstream = |cluster: &Cluster| {
        let members = cluster.members.iter();
        let hosts: Vec<&str> = members.map(|it| it.host.address.as_str()).collect();
        format!("{}:5432", hosts.join(","))
    };
    let one = ClusterBuilder::new("one").on_loopback(41).start()?;
    let primary = one.wait_replicating(WAIT_TIMEOUT)?;
    one.sql(primary, "CREATE TABLE t AS SELECT 1 AS n")?;
    let two = ClusterBuilder::new("two").on_loopback(51);
    let setting = format!("standby_cluster = \"{}\"", upstream(&one));
    let mut two = two.setting(&setting).make()?;
    two.start_all()?;
    let all = [0, 1, 2];
    wait_standby_leader(&two, &all)?;
    wait_rows(&two, &all, "1")?;

    // A planned role swap loses nothing and clones no member.
    let writers = one.start_writers(2)?;
    wait_until("some rows", WAIT_TIMEOUT, || match writers.count() {
        rows if rows > 100 => Ok(()),
        rows => Err(rows.to_string()),
    })?;
    let before = incarnations(&one)?;
    one.ctl(&["demote-cluster", "--to", &upstream(&two), "--yes"])?;
    let history = writers.stop();
    two.ctl(&["promote-cluster", "--yes"])?;
    let primary = two.wait_replicating(WAIT_TIMEOUT)?;
    let missing = two.missing(primary, &history)?;
    ensure!(
        missing.is_empty(),
        "{} acknowledged rows are missing",
        missing.len()
    );
    two.sql(primary, "INSERT INTO t VALUES (2)")?;
    wait_standby_leader(&one, &all)?;
    one.ctl(&["wait", "--healthy"])?;
    wait_rows(&one, &all, "2")?;
    ensure!(incarnations(&one)? == before, "a member was cloned");

    // Unplanned: the first cluster is promoted while the second still takes writes. The second then
    // sets its diverged rows aside.
    one.ctl(&["promote-cluster", "--yes"])?;
    let own = one.wait_replicating(WAIT_TIMEOUT)?;
    one.sql(own, "INSERT INTO t VALUES (3), (4), (5)")?;
    two.sql(primary, "INSERT INTO t VALUES (666)")?;
    let dry = two.ctl(&["demote-cluster", "--to", &upstream(&one), "--dry-run"])?;
    ensure!(dry.contains("never reached it are lost"), "{dry}");
    // Setting `standby_cluster`, as an older clusterctl does, is the same demotion.
    let setting = format!("standby_cluster={}", upstream(&one));
    let mixed = two.ctl(&["settings", "set", &setting, "sync_standbys=2", "--yes"]);
    ensure!(
        mixed.is_err(),
        "a demotion was combined with another change"
    );
    two.ctl(&["settings", "set", &setting, "--yes"])?;
    wait_standby_leader(&two, &all)?;
    wait_rows(&two, &all, "5")?;
    let sites = cluster_tests::Sites {
        first: one,
        second: two,
    };
    sites.finish_with(&["site-diverged-copy"])
}

#[test]
fn standby_cluster_bootstraps_and_follows_from_repository_alone() -> Result<()> {
    let mut active = ClusterBuilder::new("archiving")
        .on_loopback(61)
        .repository()
        .start()?;
    let primary = active.wait_replicating(WAIT_TIMEOUT)?;
    active.sql(primary, "CREATE TABLE t AS SELECT 1 AS n")?;
    active.ctl(&["backup", "create"])?;
    let table = format!(
        "[standby_cluster]\nrepository = \"{}\"\n",
        active.repository().display()
    );
    let setting = format!("standby_cluster = \"127.0.0.1:{WRITE_PORT}\"");
    let passive = ClusterBuilder::new("fetching")
        .on_loopback(71)
        .config(&table);
    let mut passive = passive.setting(&setting).make()?;
    passive.start_all()?;
    let all = [0, 1, 2];
    wait_rows(&passive, &all, "1")?;

    // The proxy is the only route to the active cluster.
    let line = Proxy::start(&active)?;
    let leader = wait_standby_leader(&passive, &all)?;
    drop(line);
    // With six members on one machine, an unprovoked failover is possible and irrelevant here.
    let write = |active: &Cluster, row: &str| {
        let member = active.wait_primary(WAIT_TIMEOUT)?;
        active.sql(member, &format!("INSERT INTO t VALUES ({row})"))?;
        active.sql(member, "SELECT pg_switch_wal()")
    };
    write(&active, "2")?;
    wait_rows(&passive, &all, "2")?;
    // The archive is also followed onto a new timeline.
    let primary = active.wait_primary(WAIT_TIMEOUT)?;
    active.members[primary].kill_host()?;
    active.wait_other_primary(primary, WAIT_TIMEOUT)?;
    write(&active, "3")?;
    wait_rows(&passive, &all, "3")?;
    wait_until(
        "the leader reports that it reads the archive",
        WAIT_TIMEOUT,
        || {
            let output = passive.ctl(&["explain", &passive.members[leader].name]);
            let output = output.map_err(|error| format!("{error:#}"))?;
            let is_reported = output.contains("is sending no WAL");
            is_reported.then_some(()).ok_or(output)
        },
    )?;

    // A warm site does not know its lag.
    let drill = passive.ctl(&["dr", "drill", "site", "--yes", "-o", "json"])?;
    ensure!(drill.contains("age of the last replayed commit"), "{drill}");

    let line = Proxy::start(&active)?;
    write(&active, "4")?;
    wait_rows(&passive, &all, "4")?;
    wait_standby_leader(&passive, &all)?;

    // The active site is lost, and its last writes are only in its archive.
    drop(line);
    write(&active, "5")?;
    active.wait_archived()?;
    for member in &mut active.members {
        member.kill_host()?;
    }
    wait_rows(&passive, &all, "5")?;
    passive.ctl(&["promote-cluster", "--reason", "lost", "--yes"])?;
    let new = passive.wait_replicating(WAIT_TIMEOUT)?;
    passive.sql(new, "INSERT INTO t VALUES (6)")?;
    wait_rows(&passive, &all, "6")?;
    let fetches = passive.sql(new, "SHOW restore_command")?;
    ensure!(fetches == [""], "it still reads there: {fetches:?}");
    passive.finish()
}
