//! A second repository that mirrors the first.

use std::collections::BTreeSet;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use cluster_tests::cluster::host::Host;
use cluster_tests::cluster::member::chown_to_postgres;
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, orphans, wait_until};
use serde_json::Value;

use crate::hosts::eventually;

/// The relative paths of all objects below a directory.
fn objects(folder: &Path) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    let mut folders = vec![folder.to_owned()];
    while let Some(next) = folders.pop() {
        for entry in std::fs::read_dir(next).into_iter().flatten().flatten() {
            let path = entry.path();
            if path.is_dir() {
                folders.push(path);
            } else if let Ok(name) = path.strip_prefix(folder)
                // The temporary file of an upload in progress is not an object.
                && !name.to_string_lossy().ends_with("#0")
            {
                found.insert(name.display().to_string());
            }
        }
    }
    found
}

fn tool(cluster: &Cluster, verb: &str, repository: &Path) -> Command {
    let program = cluster.backup_program();
    let mut command = cluster.clients.command_as_postgres(&program);
    command.arg(verb).arg("--repository").arg(repository);
    command
}

#[test]
fn mirror_has_all_backups_and_wal_after_repository_loss() -> Result<()> {
    let far = tempfile::tempdir()?;
    chown_to_postgres(far.path())?;
    let config = format!(
        "jobs = 1\nmax_rate = \"20MB\"\n[[backup.copies]]\nrepository = \"{}\"\ninterval = \"1s\"\n",
        far.path().display()
    );
    let cluster = ClusterBuilder::new("copies")
        .repository_with(&config)
        .start()?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.sql(
        primary,
        "CREATE TABLE t AS SELECT generate_series(1, 1000) i",
    )?;
    cluster.ctl(&["backup", "create"])?;
    cluster.sql(primary, "INSERT INTO t SELECT 7")?;
    cluster.wait_archived()?;
    let near = cluster.repository();
    let kept = |all: BTreeSet<String>| -> BTreeSet<String> {
        // The marker identifies one repository, so a copy does not share it.
        let is_kept = |name: &String| name != "repository.json" && !name.contains("/lease/");
        all.into_iter().filter(is_kept).collect()
    };
    let wanted = kept(objects(&near));
    ensure!(
        wanted.iter().any(|name| name.ends_with("manifest.json")),
        "{wanted:?}"
    );
    wait_until("everything is in the copy", WAIT_TIMEOUT, || {
        let there = objects(far.path());
        match wanted.difference(&there).next() {
            None => Ok(()),
            Some(missing) => Err(format!("{missing} is missing")),
        }
    })?;

    let rate = cluster.members[primary]
        .state_dir()
        .join("postgres/backup-rate");
    ensure!(rate.metadata()?.len() > 0, "WAL bypassed the shared limit");
    eventually("the copier remembers its position", || {
        let folders = cluster
            .members
            .iter()
            .flat_map(|it| it.state_dir().join("postgres").read_dir());
        let mut files = folders.flatten().flatten();
        ensure!(files.any(|it| it.file_name().to_string_lossy().starts_with("copy-")));
        Ok(())
    })?;

    let moved = cluster.folder.join("lost");
    std::fs::rename(&near, &moved)?;
    wait_until(
        "a member reports that mirroring fails",
        WAIT_TIMEOUT,
        || {
            let is_failing = |index: usize| -> Result<bool> {
                let text = cluster.get(index, "/metrics")?.body;
                let mut lines = text.lines();
                Ok(lines.any(|it| {
                    it.starts_with("clusterd_repository_copy_failing{") && it.ends_with(" 1")
                }))
            };
            if (0..cluster.members.len()).any(|index| is_failing(index).unwrap_or(false)) {
                Ok(())
            } else {
                Err("no member reports it".to_owned())
            }
        },
    )?;
    let scratch = cluster.folder.join("scratch");
    std::fs::create_dir(&scratch)?;
    chown_to_postgres(&scratch)?;
    let mut verify = tool(&cluster, "verify", far.path());
    verify.args(["--level", "start", "--bin-dir"]);
    verify
        .arg(&cluster.members[0].bin)
        .arg("--scratch")
        .arg(&scratch);
    for mut command in [verify, tool(&cluster, "audit", far.path())] {
        let output = orphans::output(&mut command)?;
        ensure!(output.status.success(), "{output:?}");
    }
    std::fs::rename(&moved, &near)?;
    cluster.finish()
}

/// Waits until all members agree on a job, and returns its last success.
fn wait_job(cluster: &Cluster, kind: &str, state: &str) -> Result<Option<u64>> {
    eventually(&format!("the {kind} job is {state}"), || {
        let mut successes = BTreeSet::new();
        for member in 0..cluster.members.len() {
            let page: Value = serde_json::from_str(&cluster.read(member, "/ui/state")?.body)?;
            let jobs = page["jobs"].as_array().context("no jobs")?;
            let job = jobs
                .iter()
                .find(|job| job["kind"] == kind)
                .context("no such job")?;
            ensure!(job["state"] == state, "{job}");
            successes.insert(job["last_success_unix_ms"].as_u64());
        }
        ensure!(successes.len() == 1, "{successes:?}");
        Ok(successes.pop_first().flatten())
    })
}

#[test]
fn jobs_of_an_encrypted_repository_are_reported_across_restarts() -> Result<()> {
    let (far, keys) = (tempfile::tempdir()?, tempfile::tempdir()?);
    chown_to_postgres(far.path())?;
    chown_to_postgres(keys.path())?;
    let config = format!(
        "[[backup.copies]]\nrepository = \"{}\"\ninterval = \"3s\"\n",
        far.path().display()
    );
    let mut cluster = ClusterBuilder::new("jobs")
        .members(2, 1)
        .repository_with(&config)
        .make()?;
    let mut generate = cluster
        .clients
        .command_as_postgres(&cluster.backup_program());
    generate
        .args(["key", "generate"])
        .arg(keys.path().join("key"));
    let table = format!(
        "[backup]\nrecipients = [\"{}\"]",
        Host::run(generate)?.trim()
    );
    for member in 0..2 {
        cluster.edit_config(member, "[backup]", &table)?;
    }
    cluster.start_all()?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    ensure!(
        cluster
            .ctl(&["status"])?
            .contains("Nothing can be restored")
    );
    cluster.ctl(&["backup", "create"])?;
    cluster.wait_archived()?;
    eventually("the backup is copied without a private key", || {
        ensure!(
            objects(far.path())
                .iter()
                .any(|name| name.ends_with("manifest.json"))
        );
        Ok(())
    })?;
    for kind in ["archive", "backup", "copy"] {
        wait_job(&cluster, kind, "ok")?;
    }

    std::fs::set_permissions(far.path(), Permissions::from_mode(0o000))?;
    let copied = wait_job(&cluster, "copy", "failing")?.context("a last success")?;
    ensure!(cluster.ctl(&["doctor"]).is_err());
    for member in &mut cluster.members {
        member.kill_daemon()?;
    }
    cluster.start_all()?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    ensure!(wait_job(&cluster, "copy", "failing")? == Some(copied));
    std::fs::set_permissions(far.path(), Permissions::from_mode(0o700))?;
    eventually("another copy", || {
        ensure!(wait_job(&cluster, "copy", "ok")? > Some(copied));
        Ok(())
    })?;

    // Runs still succeed, because they have no backup to write.
    let database = cluster.sql(0, "SELECT system_identifier::text FROM pg_control_system()")?;
    let backups = Path::new(&database.concat()).join("backup");
    for (mode, state) in [(0o500, "failing"), (0o700, "ok")] {
        std::fs::set_permissions(far.path().join(&backups), Permissions::from_mode(mode))?;
        wait_job(&cluster, "copy", state)?;
    }

    let (stored, lost) = (
        cluster.repository().join(backups),
        cluster.folder.join("lost"),
    );
    std::fs::rename(&stored, &lost)?;
    wait_job(&cluster, "backup", "overdue")?;
    std::fs::rename(&lost, &stored)?;
    wait_job(&cluster, "backup", "ok")?;
    eventually("doctor passes", || cluster.ctl(&["doctor"]))?;
    cluster.finish()
}
