//! Follows the runbooks corrupt-member.md, lost-encryption-key.md and ransomed-repository.md in
//! docs/runbooks.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use cluster_tests::cluster::member::chown_to_postgres;
use cluster_tests::cluster::write_private;
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, orphans, wait_until};

/// Runs `clusterd-backup` as the PostgreSQL user. Returns whether it succeeded, and all its output.
fn tool(cluster: &Cluster, arguments: &[&str]) -> Result<(bool, String)> {
    let program = cluster.backup_program();
    let mut command = cluster.clients.command_as_postgres(&program);
    let output = orphans::output(command.args(arguments))?;
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    Ok((output.status.success(), text))
}

fn run_tool(cluster: &Cluster, arguments: &[&str]) -> Result<String> {
    match tool(cluster, arguments)? {
        (true, output) => Ok(output),
        (false, output) => bail!("{arguments:?}: {output}"),
    }
}

/// Creates a directory that the PostgreSQL user can write to.
fn folder(cluster: &Cluster, name: &str) -> Result<PathBuf> {
    let folder = cluster.folder.join(name);
    fs::create_dir(&folder)?;
    chown_to_postgres(&folder)?;
    Ok(folder)
}

/// Replaces text in every member's config file and restarts its daemon.
fn reconfigure(cluster: &mut Cluster, from: &str, to: &str) -> Result<()> {
    for member in &mut cluster.members {
        let file = member.config_file();
        let text = fs::read_to_string(&file)?;
        ensure!(text.contains(from), "{from}: {text}");
        write_private(&file, &text.replace(from, to))?;
        member.upgrade()?;
    }
    cluster.wait_replicating(WAIT_TIMEOUT).map(drop)
}

fn path(path: &Path) -> Result<&str> {
    path.to_str().context("a path")
}

/// Corrupts the first page of a table on one member.
fn damage(cluster: &Cluster, member: usize) -> Result<()> {
    // Flush the page, so that the restart reads it from disk. A standby flushes only after
    // replaying a checkpoint.
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.sql(primary, "CHECKPOINT")?;
    let is_replayed =
        "SELECT NOT pg_is_in_recovery() OR pg_last_wal_replay_lsn() >= pg_last_wal_receive_lsn()";
    wait_until(
        "the checkpoint is replayed",
        WAIT_TIMEOUT,
        || match cluster.sql(member, is_replayed) {
            Ok(found) if found == ["t"] => Ok(()),
            other => Err(format!("{other:?}")),
        },
    )?;
    cluster.sql(member, "CHECKPOINT")?;
    let relation = cluster.sql(member, "SELECT pg_relation_filepath('kept')")?;
    let relation = cluster.members[member].data_dir().join(&relation[0]);
    let file = fs::OpenOptions::new().write(true).open(relation)?;
    file.write_all_at(&[0x5a; 512], 2048)?;
    file.sync_all()?;
    let name = cluster.members[member].name.clone();
    cluster.ctl(&["restart", &name, "--yes"])?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    let read = cluster.sql(member, "SELECT sum(length(note)) FROM kept");
    let read = format!("{read:?}");
    ensure!(read.contains("invalid page"), "{read}");
    Ok(())
}

fn wait_whole(cluster: &Cluster) -> Result<()> {
    for member in 0..cluster.members.len() {
        wait_until(
            "the table is read everywhere",
            WAIT_TIMEOUT,
            || match cluster.sql(member, "SELECT sum(length(note)) FROM kept") {
                Ok(found) if found == ["100000"] => Ok(()),
                other => Err(format!("{member}: {other:?}")),
            },
        )?;
    }
    Ok(())
}

fn corrupt_member_is_recloned_after_switchover_if_primary(cluster: &mut Cluster) -> Result<()> {
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let fill = "CREATE TABLE kept AS SELECT it, repeat('x', 100) AS note FROM generate_series(1, 1000) AS it";
    cluster.sql(primary, fill)?;
    wait_whole(cluster)?;
    let name = |member: usize| cluster.members[member].name.clone();

    let standby = (primary + 1) % 3;
    damage(cluster, standby)?;
    cluster.ctl(&["reinit", &name(standby), "--yes"])?;
    ensure!(
        cluster.wait_replicating(WAIT_TIMEOUT)? == primary,
        "the primary changed"
    );
    wait_whole(cluster)?;

    damage(cluster, primary)?;
    cluster.ctl(&["switchover", "--to", &name(standby), "--yes"])?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.ctl(&["reinit", &name(primary), "--yes"])?;
    ensure!(
        cluster.wait_replicating(WAIT_TIMEOUT)? == standby,
        "the primary changed"
    );
    wait_whole(cluster)?;
    Ok(())
}
step!(corrupt_member_is_recloned_after_switchover_if_primary);

/// Generates a key pair in a new file and returns the public key.
fn key(cluster: &Cluster, file: &Path) -> Result<String> {
    let output = run_tool(cluster, &["key", "generate", path(file)?])?;
    let mut words = output.split_whitespace();
    let found = words.find(|word| word.starts_with("age1"));
    Ok(found.context(output.clone())?.to_owned())
}

#[test]
fn lost_key_is_recovered_with_a_second_key_or_replaced() -> Result<()> {
    let mut cluster = ClusterBuilder::new("lost-key").repository().start()?;
    let keys = folder(&cluster, "keys")?;
    let (lost, other, new) = (keys.join("lost"), keys.join("other"), keys.join("new"));
    let (lost_half, other_half) = (key(&cluster, &lost)?, key(&cluster, &other)?);
    let both = format!("recipients = [\"{lost_half}\", \"{other_half}\"]");
    reconfigure(&mut cluster, "[backup]\n", &format!("[backup]\n{both}\n"))?;
    let repository = cluster.repository();
    let repository = path(&repository)?.to_owned();
    let check = |cluster: &Cluster, key: &Path| {
        tool(
            cluster,
            &[
                "key",
                "check",
                "--repository",
                &repository,
                "--identity",
                path(key)?,
            ],
        )
    };
    let verify = |cluster: &Cluster, key: &Path| {
        let arguments = [
            "verify",
            "--repository",
            &repository,
            "--identity",
            path(key)?,
        ];
        tool(cluster, &[&arguments[..], &["--level", "archive"]].concat())
    };
    cluster.ctl(&["backup", "create"])?;
    cluster.wait_archived()?;
    fs::remove_file(&lost)?;

    // Another recipient's key decrypts everything.
    let new_half = key(&cluster, &new)?;
    let (is_opened, output) = check(&cluster, &new)?;
    ensure!(!is_opened, "{output}");
    let add = |cluster: &Cluster| {
        let arguments = ["key", "add", "--repository", &repository, "--identity"];
        let more = [path(&other)?, "--recipient", &new_half];
        run_tool(cluster, &[&arguments[..], &more].concat())
    };
    add(&cluster)?;
    ensure!(check(&cluster, &new)?.0, "{:?}", check(&cluster, &new)?);
    reconfigure(&mut cluster, &lost_half, &new_half)?;
    cluster.ctl(&["backup", "create"])?;
    cluster.wait_archived()?;
    add(&cluster)?;
    let (is_good, output) = verify(&cluster, &new)?;
    ensure!(is_good, "{output}");

    // No key is left that decrypts the repository.
    fs::remove_file(&other)?;
    fs::remove_file(&new)?;
    let last = keys.join("last");
    let last_half = key(&cluster, &last)?;
    let old = format!("recipients = [\"{new_half}\", \"{other_half}\"]");
    reconfigure(
        &mut cluster,
        &old,
        &format!("recipients = [\"{last_half}\"]"),
    )?;
    cluster.ctl(&["backup", "create"])?;
    cluster.wait_archived()?;
    let (is_good, output) = verify(&cluster, &last)?;
    ensure!(is_good, "{output}");
    cluster.finish()
}

/// The files below a directory with this suffix.
fn files(folder: &Path, ending: &str) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    let mut folders = vec![folder.to_owned()];
    while let Some(next) = folders.pop() {
        for entry in fs::read_dir(next)? {
            let path = entry?.path();
            match path.is_dir() {
                true => folders.push(path),
                false if path.to_string_lossy().ends_with(ending) => found.push(path),
                false => {}
            }
        }
    }
    found.sort();
    Ok(found)
}

#[test]
fn ransomed_repository_is_replaced_and_its_damage_reported() -> Result<()> {
    let mut cluster = ClusterBuilder::new("ransom").repository().start()?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.sql(
        primary,
        "CREATE TABLE kept AS SELECT generate_series(1, 1000) AS it",
    )?;
    cluster.ctl(&["backup", "create"])?;
    // The newest segments may still be uploading during an audit, so a gap counts only if several
    // more follow it.
    for _ in 0..12 {
        cluster.sql(primary, "INSERT INTO kept VALUES (0)")?;
        cluster.sql(primary, "SELECT pg_switch_wal()::text")?;
    }
    cluster.wait_archived()?;
    let old = cluster.repository();
    let old_name = path(&old)?.to_owned();
    // An attacker encrypts the base backup and deletes WAL.
    let base = files(&old, ".zst")?;
    let base = base
        .iter()
        .find(|it| it.to_string_lossy().contains("/pack."))
        .context("a base backup")?;
    let was = fs::read(base)?;
    fs::write(base, b"pay")?;
    let is_segment = |it: &PathBuf| {
        let name = it.parent().and_then(Path::file_name);
        name.is_some_and(|name| name.len() == 24)
    };
    let mut segments = files(&old, "")?;
    segments.retain(is_segment);
    let deleted = segments[segments.len() - 10].clone();
    let deleted_was = fs::read(&deleted)?;
    fs::remove_file(&deleted)?;

    // Steps 1 and 2: switch to a second repository immediately.
    cluster.ctl(&["settings", "set", "prune_schedule=off", "--yes"])?;
    let new = folder(&cluster, "repository-2")?;
    let words = format!("repository = \"{old_name}\"");
    reconfigure(
        &mut cluster,
        &words,
        &format!("repository = \"{}\"", new.display()),
    )?;
    for member in &cluster.members {
        cluster.ctl(&["reload", &member.name, "--yes"])?;
    }
    let stored = cluster.ctl(&["backup", "create"])?;
    ensure!(stored.contains(" completed ("), "{stored}");
    cluster.wait_archived()?;
    let audited = run_tool(&cluster, &["audit", "--repository", path(&new)?])?;
    ensure!(
        audited.starts_with("Point-in-time recovery is possible"),
        "{audited}"
    );
    cluster.ctl(&["dr", "status"])?;

    // Step 3: assess the old repository.
    run_tool(&cluster, &["list", "--repository", &old_name])?;
    let (is_whole, output) = tool(&cluster, &["audit", "--repository", &old_name])?;
    ensure!(!is_whole, "the audit found no gap: {output}");
    let verify = ["verify", "--repository", &old_name, "--level", "archive"];
    let (is_good, output) = tool(&cluster, &verify)?;
    ensure!(!is_good && output.contains("/pack."), "{output}");

    // Step 4: restore the object store's earlier versions under the same names.
    fs::write(base, was)?;
    fs::write(&deleted, deleted_was)?;
    chown_to_postgres(&deleted)?;
    run_tool(&cluster, &verify)?;
    let audited = run_tool(&cluster, &["audit", "--repository", &old_name])?;
    ensure!(
        audited.starts_with("Point-in-time recovery is possible"),
        "{audited}"
    );
    cluster.finish()
}
