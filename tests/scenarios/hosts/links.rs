//! Layouts with symbolic links and nested directories are preserved, or refused before any change.

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT};

use super::{eventually, refused, shell, wait_sql, wait_status};

const ROWS: &str = "SELECT count(*)::text FROM t";
const RESTORE: [&str; 6] = ["restore", "--name", "point", "--yes", "--timeout", "5min"];

/// Leaves 1000 rows in `t` at the restore point, and 5 after it.
fn back_up_and_delete(cluster: &Cluster, tablespace: &str) -> Result<()> {
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.sql(
        primary,
        &format!("CREATE TABLE t TABLESPACE {tablespace} AS SELECT generate_series(1, 1000) i"),
    )?;
    eventually("a backup", || cluster.ctl(&["backup", "create", "--full"]))?;
    cluster.sql(primary, "SELECT pg_create_restore_point('point')::text")?;
    cluster.sql(primary, "DELETE FROM t WHERE i > 5")?;
    cluster.wait_archived().map(drop)
}

#[test]
fn linked_data_and_wal_directories_survive_clones_restore_and_undo() -> Result<()> {
    let mut cluster = ClusterBuilder::new("links-kept")
        .members(2, 1)
        .repository()
        .start()?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster
        .members
        .iter_mut()
        .try_for_each(|member| member.kill_host())?;
    // Neither member has `wal_dir`. One WAL directory is in a directory of root's, behind a relative link.
    for (member, (owner, wal)) in cluster
        .members
        .iter()
        .zip([("postgres", "$PWD/disk/wal"), ("root", "../wal")])
    {
        shell(
            member,
            &format!(
                "install -d -o {owner} disk; mv data/pg_wal disk/wal; mv data disk/pg; \
             ln -s $PWD/disk/pg data; ln -s {wal} data/pg_wal"
            ),
        )?;
    }
    cluster.start_all()?;
    back_up_and_delete(&cluster, "pg_default")?;
    let standby = &cluster.members[1 - cluster.wait_replicating(WAIT_TIMEOUT)?].name;
    for (command, rows) in [
        (&["reinit", standby, "--yes"][..], "5"),
        (&["reinit", standby, "--from-backup", "--yes"], "5"),
        (&RESTORE, "1000"),
        (&["restore", "undo", "--yes"], "5"),
    ] {
        cluster.ctl(command)?;
        cluster.wait_replicating(WAIT_TIMEOUT * 2)?;
        for (index, member) in cluster.members[..2].iter().enumerate() {
            wait_sql(&cluster, index, ROWS, rows)?;
            let found = shell(member, "realpath --relative-to=. data data/pg_wal")?;
            ensure!(found == "disk/pg\ndisk/wal\n", "after {command:?}: {found}");
        }
    }
    cluster.finish()
}

#[test]
fn linked_database_or_relation_is_never_left_out() -> Result<()> {
    let cluster = ClusterBuilder::new("links-omitted")
        .members(2, 1)
        .repository()
        .start()?;
    back_up_and_delete(&cluster, "pg_default")?;
    let file = cluster.sql(0, "SELECT pg_relation_filepath('t')")?.concat();
    let member = &cluster.members[1 - cluster.wait_replicating(WAIT_TIMEOUT)?];
    let standby = &member.name;
    let on_both = |script: &str| {
        cluster.members[..2]
            .iter()
            .try_for_each(|member| shell(member, script).map(drop))
    };
    // `template0` is idle, and so is the table.
    for path in ["base/4", &file] {
        on_both(&format!(
            "mv data/{path} moved; ln -s $PWD/moved data/{path}"
        ))?;
        let message = format!("{path} is a symbolic link");
        for command in [
            &["backup", "create", "--full"][..],
            &["backup", "create", "--incremental"],
            &["reinit", standby, "--yes"],
        ] {
            refused(&cluster, command, &message)?;
        }
        refused(&cluster, &RESTORE, "is a symbolic link")?;
        wait_status(&cluster, &message, true)?;
        shell(member, "mv moved gone")?;
        wait_status(&cluster, &format!("{path} is missing"), true)?;
        shell(member, "mv gone moved")?;
        cluster.ctl(&["wait", "--healthy"])?;
        on_both(&format!("rm data/{path}; mv moved data/{path}"))?;
    }
    on_both("ln -s /etc/hostname data/server.crt")?;
    cluster.ctl(&["backup", "create", "--full"])?;
    cluster.finish()
}

#[test]
fn restore_of_a_tablespace_inside_the_data_directory_is_refused() -> Result<()> {
    let cluster = ClusterBuilder::new("links-nested")
        .members(1, 0)
        .repository()
        .start()?;
    let member = &cluster.members[cluster.wait_primary(WAIT_TIMEOUT)?];
    shell(
        member,
        "install -d -o postgres data/space; ln -s data/space alias",
    )?;
    cluster.sql(
        0,
        &format!(
            "CREATE TABLESPACE space LOCATION '{}'",
            member.volume().join("alias").display()
        ),
    )?;
    back_up_and_delete(&cluster, "space")?;
    refused(&cluster, &RESTORE, "inside the data directory")?;
    wait_sql(&cluster, 0, ROWS, "5")?;
    cluster.finish()
}

#[test]
fn in_place_tablespace_is_cloned_and_restored() -> Result<()> {
    let cluster = ClusterBuilder::new("links-in-place")
        .members(2, 1)
        .major(17)
        .repository()
        .start()?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    super::set(&cluster, &["parameters.allow_in_place_tablespaces=on"])?;
    (0..2)
        .try_for_each(|index| wait_sql(&cluster, index, "SHOW allow_in_place_tablespaces", "on"))?;
    cluster.sql(primary, "CREATE TABLESPACE space LOCATION ''")?;
    cluster.sql(primary, "CHECKPOINT")?;
    back_up_and_delete(&cluster, "space")?;
    cluster.ctl(&RESTORE)?;
    (0..2).try_for_each(|index| wait_sql(&cluster, index, ROWS, "1000"))?;
    cluster.finish()
}
