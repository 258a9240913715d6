//! Data, WAL and tablespace directories on new file systems.

use anyhow::{Result, ensure};
use cluster_tests::{ClusterBuilder, WAIT_TIMEOUT};

use super::{eventually, shell, wait_sql, wait_status};

#[test]
fn fresh_mounts_support_initdb_clone_rewind_and_backup() -> Result<()> {
    let mut cluster = ClusterBuilder::new("mounts")
        .members(2, 1)
        .mode("async")
        .repository()
        .make()?;
    for (index, member) in cluster.members[..2].iter().enumerate() {
        // One real file system and one bind mount, both owned by root.
        shell(
            member,
            "mkdir -p \"$PGDATA\" wal; mount -t tmpfs -o mode=755 none \"$PGDATA\"; \
             mount --bind wal wal; mkdir -m 700 \"$PGDATA/lost+found\" wal/lost+found",
        )?;
        let wal = format!("wal_dir = {:?}\ndata_dir =", member.volume().join("wal"));
        cluster.edit_config(index, "data_dir =", &wal)?;
    }
    cluster.start_all()?;
    let old = cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.sql(old, "CREATE TABLE kept AS SELECT 1 AS n")?;
    wait_sql(&cluster, 1 - old, "SELECT n::text FROM kept", "1")?;

    cluster.isolate(old)?;
    let new = cluster.wait_other_primary(old, WAIT_TIMEOUT)?;
    cluster.members[old].kill_host()?;
    cluster.members[old].heal()?;
    // fsck recreates the directory at boot.
    shell(
        &cluster.members[old],
        "mkdir -m 700 \"$PGDATA/lost+found\" wal/lost+found",
    )?;
    cluster.members[old].start()?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    let rewind = std::fs::read_to_string(
        cluster.members[old]
            .state_dir()
            .join("postgres/pg_rewind.log"),
    )?;
    ensure!(rewind.contains("Done!"), "{rewind}");
    // As in adopted data: the restored copy must not use these logging options.
    for member in &cluster.members[..2] {
        shell(
            member,
            "printf \"logging_collector = on\nlog_directory = 'no/log'\n\" >>\"$PGDATA/postgresql.conf\"",
        )?;
    }
    eventually("a backup", || cluster.ctl(&["backup", "create"]))?;
    cluster.wait_archived()?;
    let target = format!(
        "cd {:?}; install -d -o postgres restored restored/copy; mkdir -m 700 restored/copy/lost+found",
        cluster.folder
    );
    shell(&cluster.members[new], &target)?;
    let copy = cluster.restore("copy", &[])?;
    ensure!(copy.sql("SELECT n FROM kept")? == ["1"]);
    copy.remove()?;
    cluster.finish()
}

#[test]
fn recovered_files_in_a_tablespace_are_reported_and_kept() -> Result<()> {
    let cluster = ClusterBuilder::new("recovered").members(1, 0).start()?;
    let member = &cluster.members[cluster.wait_primary(WAIT_TIMEOUT)?];
    shell(
        member,
        "install -d -o postgres space; mkdir -m 700 space/lost+found; touch space/lost+found/12",
    )?;
    let space = member.volume().join("space");
    cluster.sql(
        0,
        &format!("CREATE TABLESPACE space LOCATION '{}'", space.display()),
    )?;
    wait_status(&cluster, "space/lost+found", true)?;
    shell(member, "mv space/lost+found/12 .")?;
    wait_status(&cluster, "space/lost+found", false)?;
    ensure!(!space.join("lost+found").exists());
    cluster.finish()
}
