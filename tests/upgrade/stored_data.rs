//! State directories, repositories and snapshots written by a release remain usable.
//!
//! They contain whole databases, so the release's binaries write them during the test.

use std::fs::{self, File};
use std::path::Path;

use anyhow::{Context, Result, ensure};
use cluster_tests::cluster::host::Host;
use cluster_tests::cluster::member::chown_to_postgres;
use cluster_tests::{Cluster, ClusterBuilder, Member, WAIT_TIMEOUT, programs, wait_until};

use crate::release::Release;

const ROWS: &str = "SELECT n FROM kept ORDER BY n";

/// Objects of several kinds, including an index, TOAST data and a large object.
const OBJECTS: [&str; 4] = [
    "CREATE ROLE reader",
    "CREATE TABLE wide (n serial PRIMARY KEY, body text)",
    "INSERT INTO wide (body) SELECT string_agg(md5(i::text), '') FROM generate_series(1, 40000) AS i GROUP BY i % 200",
    "SELECT lo_from_bytea(4711, 'large')::text",
];
const DIGEST: &str = "SELECT concat_ws(' ', md5(string_agg(wide::text, '' ORDER BY n)), lo_get(4711), \
    'reader'::regrole, (SELECT md5(body) FROM wide WHERE n = 77)) FROM wide";

fn create_objects(cluster: &Cluster, primary: usize) -> Result<()> {
    OBJECTS
        .iter()
        .try_for_each(|statement| cluster.sql(primary, statement).map(drop))
}

/// Renames, as a package manager does: the old binary may be running.
fn upgrade_backup_tool(cluster: &Cluster) -> Result<()> {
    let staged = cluster.folder.join("clusterd-backup.new");
    fs::copy(programs::binary_path("clusterd-backup")?, &staged)?;
    Ok(fs::rename(staged, cluster.backup_program())?)
}

/// Stops every host, and starts it with the current binaries. Returns the primary.
fn upgrade_together(cluster: &mut Cluster) -> Result<usize> {
    cluster.members.iter_mut().try_for_each(Member::kill_host)?;
    upgrade_backup_tool(cluster)?;
    cluster
        .members
        .iter_mut()
        .try_for_each(Member::start_upgraded)?;
    cluster.wait_replicating(WAIT_TIMEOUT)
}

/// Takes a snapshot and returns its UUID once it is complete.
pub fn take_snapshot(cluster: &Cluster) -> Result<String> {
    // The request is refused until a member reports that it can take the snapshot.
    let reply = wait_until("an accepted snapshot", WAIT_TIMEOUT, || {
        match cluster.send(0, "POST", "/snapshot", r#"{"plain":true}"#) {
            Ok(answer) if answer.status == 200 => Ok(answer.json()),
            other => Err(format!("{other:?}")),
        }
    })?;
    let uuid = reply["uuid"]
        .as_str()
        .with_context(|| format!("no uuid in {reply}"))?;
    wait_until("a complete snapshot", 2 * WAIT_TIMEOUT, || {
        match cluster
            .read(0, &format!("/snapshot/{uuid}"))
            .map(|answer| answer.json())
        {
            Ok(status) if status["status"] == "completed" => Ok(uuid.to_owned()),
            other => Err(format!("{other:?}")),
        }
    })
}

/// Runs the cluster's installed `clusterd-backup`.
fn backup_tool(cluster: &Cluster, arguments: &[&str]) -> Result<String> {
    let mut command = cluster
        .clients
        .command_as_postgres(&cluster.backup_program());
    command.args(arguments);
    Host::run(command)
}

fn text(path: &Path) -> Result<&str> {
    path.to_str().context("the path is not UTF-8")
}

/// Encrypts the repository of a cluster that has not started yet, and returns the path of the key.
fn encrypt_repository(cluster: &Cluster) -> Result<String> {
    let keys = cluster.folder.join("keys");
    fs::create_dir(&keys)?;
    chown_to_postgres(&keys)?;
    let key = format!("{}/backup.key", text(&keys)?);
    let recipient = backup_tool(cluster, &["key", "generate", &key])?;
    let table = format!("[backup]\nrecipients = [\"{}\"]", recipient.trim());
    for member in 0..cluster.members.len() {
        cluster.edit_config(member, "[backup]", &table)?;
    }
    Ok(key)
}

/// Waits until the test's parameter, slot and pg_hba.conf line are in effect.
fn wait_settings(cluster: &Cluster, member: usize) -> Result<()> {
    let query = "SELECT current_setting('work_mem') FROM pg_replication_slots, pg_hba_file_rules \
        WHERE slot_name = 'feed' AND user_name = '{guest}'";
    wait_until("the settings", WAIT_TIMEOUT, || {
        match cluster.sql(member, query) {
            Ok(rows) if rows == ["7MB"] => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
}

from_each_release!(released_state_directories_and_encrypted_repository_survive_an_upgrade);
fn released_state_directories_and_encrypted_repository_survive_an_upgrade(
    release: &Release,
) -> Result<()> {
    let wanted = ClusterBuilder::new("upgrade-stored").repository();
    let mut cluster = wanted.programs(release.folder()).make()?;
    let key = encrypt_repository(&cluster)?;
    cluster.start_all()?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let settings = [
        "parameters.work_mem=7MB",
        "slots.feed=physical",
        "hba.10=host all guest ::1/128 reject",
    ];
    release.ctl(&cluster, &[&["settings", "set"], &settings[..]].concat())?;
    wait_settings(&cluster, primary)?;
    cluster.sql(primary, "CREATE TABLE kept AS SELECT 1 AS n")?;
    create_objects(&cluster, primary)?;
    release.ctl(&cluster, &["backup", "create"])?;
    cluster.sql(primary, "INSERT INTO kept VALUES (2)")?;
    cluster.wait_archived()?;

    let primary = upgrade_together(&mut cluster)?;
    wait_settings(&cluster, primary)?;
    cluster.sql(primary, "INSERT INTO kept VALUES (3)")?;
    cluster.wait_archived()?;

    ensure!(
        cluster.repository().join("repository.json").exists(),
        "the repository was not migrated"
    );
    let restored = cluster.restore("copy", &["--latest", "--identity", &key])?;
    assert_eq!(restored.sql(ROWS)?, ["1", "2", "3"]);
    assert_eq!(restored.sql(DIGEST)?, cluster.sql(primary, DIGEST)?);
    restored.remove()?;
    cluster.finish()
}

/// Changes some rows and takes a backup, whose description must contain `kind`. Returns its ID.
fn back_up(
    cluster: &Cluster,
    by: Option<&Release>,
    primary: usize,
    flags: &[&str],
    kind: &str,
) -> Result<String> {
    cluster.sql(primary, "UPDATE wide SET body = md5(body) WHERE n % 7 = 0")?;
    let name = &cluster.members[primary].name;
    let arguments = [&["backup", "create", "--member", name], flags].concat();
    let output = match by {
        Some(release) => release.ctl(cluster, &arguments)?,
        None => cluster.ctl(&arguments)?,
    };
    ensure!(output.contains(kind), "{output}");
    Ok(output.split(' ').nth(1).context("no backup ID")?.to_owned())
}

#[test]
fn incremental_backups_from_0_1_0_restore_and_that_release_leaves_new_ones_alone() -> Result<()> {
    let release = Release::find("0_1_0")?;
    let wanted = ClusterBuilder::new("upgrade-chain").major(17).members(2, 1);
    let mut cluster = wanted.repository().programs(release.folder()).start()?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    release.ctl(&cluster, &["settings", "set", "incrementals=9"])?;
    create_objects(&cluster, primary)?;
    back_up(&cluster, Some(&release), primary, &[], "(full)")?;
    let released = back_up(&cluster, Some(&release), primary, &[], "(since ")?;

    let old_tool = cluster.folder.join("clusterd-backup.old");
    fs::copy(cluster.backup_program(), &old_tool)?;
    let primary = upgrade_together(&mut cluster)?;
    let blocks = back_up(&cluster, None, primary, &["--differential"], "(since ")?;
    cluster.wait_archived()?;

    let mut prune = cluster.clients.command_as_postgres(&old_tool);
    prune.arg("prune").args(cluster.repository_arguments());
    prune.args(["--keep-window", "0s", "--keep-at-least", "1", "--yes"]);
    let error = format!("{:#}", Host::run(prune).expect_err("an unknown format"));
    ensure!(error.contains(&blocks), "{error}");
    for id in [released, blocks] {
        let restored = cluster.restore("copy", &["--backup", &id])?;
        assert_eq!(restored.sql(DIGEST)?, cluster.sql(primary, DIGEST)?);
        restored.remove()?;
    }
    cluster.finish()
}

from_each_release!(released_snapshot_starts_a_current_cluster);
fn released_snapshot_starts_a_current_cluster(release: &Release) -> Result<()> {
    let wanted = ClusterBuilder::new("upgrade-snapshot").members(2, 1);
    let old = wanted.programs(release.folder()).start()?;
    let primary = old.wait_primary(WAIT_TIMEOUT)?;
    old.sql(primary, "CREATE TABLE kept AS SELECT 1 AS n")?;
    create_objects(&old, primary)?;
    let expected = old.sql(primary, DIGEST)?;
    old.wait_replayed(primary, WAIT_TIMEOUT)?;
    let uuid = take_snapshot(&old)?;

    let mut new = ClusterBuilder::new("upgrade-restored")
        .members(2, 1)
        .make()?;
    let file = new.folder.join("snapshot.tar");
    let mut download = old.ctl_command(&["snapshot", "download", &uuid])?;
    ensure!(
        download.stdout(File::create(&file)?).status()?.success(),
        "the download failed"
    );
    old.remove()?;

    fs::copy(
        programs::binary_path("clusterd-backup")?,
        new.backup_program(),
    )?;
    let (into, bin) = (new.members[0].data_dir(), &new.members[0].bin);
    backup_tool(
        &new,
        &[
            "snapshot",
            "restore",
            text(&file)?,
            "--into",
            text(&into)?,
            "--bin-dir",
            text(bin)?,
        ],
    )?;
    new.start_all()?;
    let primary = new.wait_replicating(2 * WAIT_TIMEOUT)?;
    assert_eq!(new.sql(primary, ROWS)?, ["1"]);
    assert_eq!(new.sql(primary, DIGEST)?, expected);
    new.finish()
}

#[test]
fn block_level_backups_from_0_2_0_restore_and_are_extended() -> Result<()> {
    restores_and_extends_a_chain(&Release::find("0_2_0")?)
}

#[test]
fn packed_backups_from_0_3_0_restore_and_are_extended() -> Result<()> {
    restores_and_extends_a_chain(&Release::find("0_3_0")?)
}

#[test]
fn packed_backups_from_0_4_0_restore_and_are_extended() -> Result<()> {
    restores_and_extends_a_chain(&Release::find("0_4_0")?)
}

fn restores_and_extends_a_chain(release: &Release) -> Result<()> {
    let wanted = ClusterBuilder::new("upgrade-blocks").members(2, 1);
    let mut cluster = wanted.repository().programs(release.folder()).start()?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    release.ctl(&cluster, &["settings", "set", "incrementals=9"])?;
    create_objects(&cluster, primary)?;
    back_up(&cluster, Some(release), primary, &[], "")?;
    let released = back_up(&cluster, Some(release), primary, &[], "(since ")?;

    let primary = upgrade_together(&mut cluster)?;
    let extended = back_up(&cluster, None, primary, &[], &format!("(since {released}"))?;
    cluster.wait_archived()?;
    for id in [released, extended] {
        let restored = cluster.restore("copy", &["--backup", &id])?;
        assert_eq!(restored.sql(DIGEST)?, cluster.sql(primary, DIGEST)?);
        restored.remove()?;
    }
    cluster.finish()
}
