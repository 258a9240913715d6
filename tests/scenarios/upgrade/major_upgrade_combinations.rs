//! Major upgrades together with the other features that ordinary clusters use.

use anyhow::{Result, ensure};
use cluster_tests::cluster::host::Host;
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT};

use crate::hosts::eventually;

const ROWS: &str = "SELECT current_setting('server_version_num')::int / 10000 || ':' || \
                    string_agg(i::text, ',' ORDER BY i) FROM t";

fn insert(cluster: &Cluster, row: u32) -> Result<()> {
    let primary = cluster.wait_replicating(2 * WAIT_TIMEOUT)?;
    let insert = format!("CREATE TABLE IF NOT EXISTS t (i int); INSERT INTO t VALUES ({row})");
    cluster.sql(primary, &insert).map(drop)
}

/// Both databases and a restore of the latest commit have this version and these rows.
fn require_rows(cluster: &Cluster, rows: &str) -> Result<()> {
    for member in 0..2 {
        eventually("the rows", || {
            let found = cluster.sql(member, ROWS)?;
            ensure!(found == [rows], "{found:?}");
            Ok(())
        })?;
    }
    cluster.wait_archived()?;
    let output = cluster.ctl(&["restore", "--sandbox", "--latest", "-o", "json"])?;
    let json = &output[output.find('{').unwrap_or_default()..];
    let sandbox: serde_json::Value = serde_json::from_str(json)?;
    let member = &cluster.members[0];
    let mut psql = member.host.command_as_postgres(&member.bin.join("psql"));
    psql.args(["-XAtc", ROWS]).args(sandbox["dsn"].as_str());
    assert_eq!(Host::run(psql)?.trim(), rows);
    Ok(())
}

fn upgrade(cluster: &Cluster, to: &str) -> Result<()> {
    cluster.wait_healthy()?;
    cluster.ctl(&["upgrade", "--to", to, "--yes"]).map(drop)
}

fn confirm(cluster: &Cluster) -> Result<()> {
    cluster.ctl(&["upgrade", "confirm", "--yes"]).map(drop)
}

#[test]
fn pgbackrest_follows_an_upgrade_and_its_undo_or_the_upgrade_is_refused() -> Result<()> {
    let builder = ClusterBuilder::new("upgrade-stanza").major(14).pgbackrest();
    let cluster = builder.members(2, 1).start()?;
    insert(&cluster, 1)?;
    cluster.ctl(&["backup", "create"])?;
    upgrade(&cluster, "15")?;
    insert(&cluster, 2)?;
    cluster.wait_archived()?;
    cluster.ctl(&["upgrade", "undo", "--yes"])?;
    insert(&cluster, 3)?;
    require_rows(&cluster, "14:1,3")?;

    upgrade(&cluster, "15")?;
    confirm(&cluster)?;
    insert(&cluster, 4)?;
    require_rows(&cluster, "15:1,3,4")?;

    // Whether 18 is supported depends on the distribution's pgBackRest. Archiving must work either way.
    let major = match upgrade(&cluster, "18") {
        Ok(()) => confirm(&cluster).map(|()| 18)?,
        Err(error) if format!("{error:#}").contains("install a pgBackRest") => 15,
        Err(error) => return Err(error),
    };
    insert(&cluster, 5)?;
    require_rows(&cluster, &format!("{major}:1,3,4,5"))?;
    cluster.finish()
}

#[test]
fn two_upgrades_in_a_row_keep_encrypted_backups_a_witness_and_a_replaced_member() -> Result<()> {
    let builder = ClusterBuilder::standard("upgrade-twice").major(16);
    let mut cluster = builder.object_store().members(2, 1).start()?;
    let key = cluster.folder.join("backup.key").display().to_string();
    let mut generate = cluster.clients.command(&cluster.backup_program());
    generate.args(["key", "generate", &key]);
    Host::run(generate)?;
    let store = cluster.repository_arguments();
    let enable = ["backup", "enable", &store[1], "--credentials", &store[3]];
    let enable = [&enable[..], &["--identity", &key, "--yes"]].concat();
    insert(&cluster, 1)?;
    cluster.ctl(&enable)?;
    upgrade(&cluster, "17")?;
    confirm(&cluster)?;
    insert(&cluster, 2)?;
    require_rows(&cluster, "17:1,2")?;

    let standby = 1 - cluster.wait_primary(WAIT_TIMEOUT)?;
    cluster.members[standby].wipe_disk()?;
    cluster.members[standby].start()?;
    let name = &cluster.members[standby].name;
    cluster.ctl(&["members", "replace", name, "--yes"])?;
    insert(&cluster, 3)?;
    cluster.ctl(&enable)?;

    upgrade(&cluster, "18")?;
    confirm(&cluster)?;
    insert(&cluster, 4)?;
    cluster.ctl(&["switchover", "--yes"])?;
    insert(&cluster, 5)?;
    let retention = ["--keep-window=1s", "--keep-at-least=1", "--yes"];
    cluster.ctl(&[&["backup", "prune"], &retention[..]].concat())?;
    require_rows(&cluster, "18:1,2,3,4,5")?;
    cluster.ctl(&["backup", "verify"])?;
    cluster.finish()
}
