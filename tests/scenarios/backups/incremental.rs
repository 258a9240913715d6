//! Block-level incremental and differential backups.

use std::os::unix::fs::FileExt;

use anyhow::{Context, Result, ensure};
use cluster_tests::cluster::host::Host;
use cluster_tests::cluster::member::chown_to_postgres;
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, wait_until};
use serde_json::Value;

const FILLER: &str =
    "CREATE TABLE filler AS SELECT n, md5(n::text) AS text FROM generate_series(1, 50000) AS n";
const DIGEST: &str = "SELECT count(*) || ' ' || sum(hashtext(filler::text)) FROM filler";

/// Takes a backup of `member`, checks its ancestors and returns its ID.
pub fn create(
    cluster: &Cluster,
    member: usize,
    flags: &[&str],
    ancestors: &[&str],
) -> Result<String> {
    let name = &cluster.members[member].name;
    let command = [&["backup", "create", "-o", "json", "--member", name], flags].concat();
    let backup: Value = serde_json::from_str(&cluster.ctl(&command)?)?;
    ensure!(
        backup["builds_on"] == Value::from(ancestors),
        "expected ancestors {ancestors:?}: {backup}"
    );
    Ok(backup["id"].as_str().context("no id")?.to_owned())
}

/// Runs statements and a checkpoint, so that the next backup cannot take their effects from WAL.
fn change(cluster: &Cluster, statements: &[&str]) -> Result<()> {
    let primary = cluster.wait_primary(WAIT_TIMEOUT)?;
    for statement in statements.iter().chain(&["CHECKPOINT"]) {
        cluster.sql(primary, statement)?;
    }
    cluster.wait_replayed(primary, WAIT_TIMEOUT).map(drop)
}

pub fn tool(cluster: &Cluster, verb: &str, arguments: &[&str]) -> Result<String> {
    let mut command = cluster
        .clients
        .command_as_postgres(&cluster.backup_program());
    command
        .arg(verb)
        .args(cluster.repository_arguments())
        .args(arguments);
    Host::run(command)
}

pub fn private_folder(cluster: &Cluster, name: &str) -> Result<String> {
    let folder = cluster.folder.join(name);
    std::fs::create_dir_all(&folder)?;
    chown_to_postgres(&folder)?;
    Ok(folder.display().to_string())
}

/// Includes `pg_verifybackup` and `pg_amcheck`.
fn verify(cluster: &Cluster, id: &str) -> Result<()> {
    let (scratch, bin) = (
        private_folder(cluster, "scratch")?,
        cluster.members[0].bin.display().to_string(),
    );
    let output = tool(
        cluster,
        "verify",
        &["--scratch", &scratch, "--bin-dir", &bin, "--backup", id],
    )?;
    ensure!(output.contains("pg_verifybackup: each file"), "{output}");
    Ok(())
}

fn require_restores(cluster: &Cluster, arguments: &[&str]) -> Result<()> {
    cluster.wait_archived()?;
    let copy = cluster.restore("copy", arguments)?;
    assert_eq!(
        copy.sql(DIGEST)?,
        cluster.sql(cluster.wait_primary(WAIT_TIMEOUT)?, DIGEST)?
    );
    copy.remove()
}

/// The largest object of a backup whose name starts with `name`.
pub fn object(cluster: &Cluster, id: &str, name: &str) -> Result<std::path::PathBuf> {
    let database = cluster
        .sql(0, "SELECT system_identifier::text FROM pg_control_system()")?
        .concat();
    let folder = cluster.repository().join(format!("{database}/backup/{id}"));
    let found = folder
        .read_dir()?
        .flatten()
        .filter(|it| it.file_name().to_string_lossy().starts_with(name));
    let largest = found.max_by_key(|it| it.metadata().map_or(0, |it| it.len()));
    Ok(largest
        .with_context(|| format!("{id} has no {name}"))?
        .path())
}

#[test]
fn backup_chain_is_restored_verified_and_pruned_as_a_whole() -> Result<()> {
    for major in [15, 18] {
        chain_of(major).with_context(|| format!("PostgreSQL {major}"))?;
    }
    Ok(())
}

fn chain_of(major: u32) -> Result<()> {
    let wanted = ClusterBuilder::new(&format!("incremental-{major}")).major(major);
    // Small pieces give each backup several packs.
    let cluster = wanted
        .members(1, 0)
        .mode("async")
        .repository_with("piece_size = \"8MB\"")
        .start()?;
    cluster.ctl(&["settings", "set", "incrementals=3", "--yes"])?;
    let space = format!(
        "CREATE TABLESPACE other LOCATION '{}'",
        private_folder(&cluster, "space")?
    );
    change(
        &cluster,
        &[
            FILLER,
            "CREATE TABLE dropped AS TABLE filler",
            "VACUUM FREEZE",
        ],
    )?;
    let full = create(&cluster, 0, &[], &[])?;
    change(
        &cluster,
        &["UPDATE filler SET text = 'new' WHERE n % 10000 = 0"],
    )?;
    let first = create(&cluster, 0, &[], &[&full])?;
    let blocks = object(&cluster, &first, "pack.")?;
    ensure!(
        blocks.metadata()?.len() < 300_000,
        "unchanged blocks were stored"
    );

    let strategy = if major >= 15 {
        "STRATEGY file_copy"
    } else {
        ""
    };
    change(
        &cluster,
        &[
            "DROP TABLE dropped",
            "DELETE FROM filler WHERE n > 20000",
            "VACUUM filler",
            "CREATE UNLOGGED TABLE unlogged AS TABLE filler",
            &format!("CREATE DATABASE copied TEMPLATE template0 {strategy}"),
            &space,
            "CREATE INDEX ON filler (n) TABLESPACE other",
        ],
    )?;
    let second = create(&cluster, 0, &[], &[&full, &first])?;
    // This clears visibility map bits without changing the LSN of their page.
    change(
        &cluster,
        &[
            "DELETE FROM filler WHERE n <= 100",
            "INSERT INTO filler SELECT generate_series(60001, 70000)",
        ],
    )?;
    let third = create(&cluster, 0, &[], &[&full, &first, &second])?;
    let differential = create(&cluster, 0, &["--differential"], &[&full])?;
    require_restores(&cluster, &["--backup", &differential])?;
    // With no WAL since the last switch, this must not wait for the empty segment.
    cluster.wait_archived()?;
    let newest = create(&cluster, 0, &[], &[])?;
    cluster.wait_archived()?;
    let copy = cluster.restore("third", &["--backup", &third])?;
    assert_eq!(copy.sql(DIGEST)?, cluster.sql(0, DIGEST)?);
    let index_only =
        "SET enable_seqscan = off; SET enable_bitmapscan = off; SELECT min(n) FROM filler";
    assert_eq!(copy.sql(index_only)?.pop().as_deref(), Some("101"));
    copy.remove()?;

    let policy = ["--keep-window", "0s", "--keep-at-least", "3", "--yes"];
    let output = tool(&cluster, "prune", &policy)?;
    ensure!(
        output.contains(&format!("{third} depends on it")),
        "{output}"
    );
    verify(&cluster, &third)?;
    std::fs::remove_file(&blocks)?;
    let error = format!(
        "{:#}",
        verify(&cluster, &third).expect_err("a parent is incomplete")
    );
    ensure!(error.contains(&format!("{first}/pack.")), "{error}");
    tool(
        &cluster,
        "prune",
        &["--keep-window", "0s", "--keep-at-least", "2", "--yes"],
    )?;
    let listed = tool(&cluster, "list", &[])?;
    ensure!(
        !listed.contains(&first) && listed.contains(&differential),
        "{listed}"
    );

    // An incomplete backup is not used as a parent.
    std::fs::remove_file(object(&cluster, &newest, "files.json")?)?;
    create(&cluster, 0, &["--incremental"], &[&full, &differential])?;
    cluster.finish()
}

#[test]
fn a_chain_continues_on_standbys_after_a_switchover_and_after_a_restore() -> Result<()> {
    let cluster = ClusterBuilder::new("incremental-moves")
        .repository()
        .start()?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let (next, standby) = ((primary + 1) % 3, (primary + 2) % 3);
    change(&cluster, &[FILLER])?;
    let full = create(&cluster, primary, &[], &[])?;
    change(&cluster, &["DELETE FROM filler WHERE n % 7 = 0"])?;
    let writers = cluster.start_writers(2)?;
    let first = create(&cluster, standby, &["--incremental"], &[&full])?;
    drop(writers.stop());
    cluster.ctl(&["switchover", "--to", &cluster.members[next].name, "--yes"])?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    // Without a checkpoint, this one may start on the old timeline.
    cluster.sql(next, "DELETE FROM filler WHERE n % 11 = 0")?;
    let second = create(&cluster, standby, &["--incremental"], &[&full, &first])?;
    cluster.wait_archived()?;
    verify(&cluster, &first)?;
    verify(&cluster, &second)?;

    let expected = cluster.sql(next, DIGEST)?;
    let lsn = cluster
        .sql(next, "SELECT pg_create_restore_point('before')::text")?
        .concat();
    change(&cluster, &["UPDATE filler SET text = 'mistake'"])?;
    let abandoned = create(
        &cluster,
        next,
        &["--incremental"],
        &[&full, &first, &second],
    )?;
    cluster.wait_archived()?;
    cluster.ctl(&["restore", "--lsn", &lsn, "--reason", "a mistake", "--yes"])?;
    let primary = cluster.wait_replicating(2 * WAIT_TIMEOUT)?;
    assert_eq!(cluster.sql(primary, DIGEST)?, expected);
    cluster.ctl(&["restore", "confirm", "--yes"])?;
    // Its pages are older than those of its parent.
    let last = create(
        &cluster,
        next,
        &["--incremental"],
        &[&full, &first, &second, &abandoned],
    )?;
    cluster.wait_archived()?;
    tool(
        &cluster,
        "prune",
        &["--keep-window", "0s", "--keep-at-least", "1", "--yes"],
    )?;
    require_restores(&cluster, &["--backup", &last])?;
    cluster.finish()
}

#[test]
fn an_encrypted_chain_is_scheduled_without_the_key_and_a_damaged_page_fails_it() -> Result<()> {
    let mut cluster = ClusterBuilder::new("incremental-key")
        .members(1, 0)
        .mode("async")
        .repository()
        .make()?;
    let key = format!("{}/backup.key", private_folder(&cluster, "keys")?);
    let mut generate = cluster
        .clients
        .command_as_postgres(&cluster.backup_program());
    generate.args(["key", "generate", &key]);
    let table = format!(
        "[backup]\nrecipients = [\"{}\"]",
        Host::run(generate)?.trim()
    );
    cluster.edit_config(0, "[backup]", &table)?;
    cluster.start_all()?;
    change(&cluster, &[FILLER])?;
    cluster.ctl(&["settings", "set", "full_backup_schedule=0 0 1 1 *", "--yes"])?;
    let full = create(&cluster, 0, &[], &[])?;
    change(
        &cluster,
        &["DELETE FROM filler WHERE n < 100", "VACUUM FREEZE filler"],
    )?;
    cluster.ctl(&["settings", "set", "backup_schedule=0 0 1 * *", "--yes"])?;
    wait_until(
        "a scheduled incremental backup",
        2 * WAIT_TIMEOUT,
        || match cluster.ctl(&["backup", "list", "-o", "tsv"]) {
            Ok(listed) if listed.contains(&format!("since {full}")) => Ok(()),
            other => Err(format!("{other:?}")),
        },
    )?;
    require_restores(&cluster, &["--latest", "--identity", &key])?;

    let mirror = private_folder(&cluster, "mirror")?;
    tool(&cluster, "copy", &["--to", &mirror])?;
    let mut check = cluster
        .clients
        .command_as_postgres(&cluster.backup_program());
    check.args([
        "verify",
        "--level",
        "archive",
        "--repository",
        &mirror,
        "--identity",
        &key,
    ]);
    Host::run(check)?;

    let path = cluster
        .sql(0, "SELECT pg_relation_filepath('filler')")?
        .concat();
    let file = std::fs::File::options()
        .write(true)
        .open(cluster.members[0].data_dir().join(&path))?;
    file.write_all_at(b"damage", 5 * 8192 + 4000)?;
    cluster.expect_error("checksum verification failed");
    let error = format!(
        "{:#}",
        cluster
            .ctl(&["backup", "create"])
            .expect_err("a page is damaged")
    );
    ensure!(
        error.contains(&format!(
            "checksum verification failed in file \"{path}\", block 5"
        )),
        "{error}"
    );
    cluster.finish_with(&["data-integrity", "backup-failed"])
}
