//! An interrupted base backup resumes with the missing chunks, and the catalog lists backups while
//! the repository is unreadable.

use std::fs;
use std::path::PathBuf;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, wait_until};
use serde_json::Value;

/// Slow enough to kill the daemon between two chunks.
const SLOW: &str = "piece_size = \"1MB\"\nmax_rate = \"1MB\"\n";
const ROWS: &str =
    "CREATE TABLE filler AS SELECT md5(random()::text) FROM generate_series(1, 200000)";

/// The chunks of the base archive that are in the repository.
fn pieces(cluster: &Cluster) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut folders = vec![cluster.repository()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
            let path = entry.path();
            let name = entry.file_name().to_string_lossy().into_owned();
            match path.is_dir() {
                true => folders.push(path),
                // A chunk that is still being written has a different suffix.
                false if name.starts_with("base.tar.0") && name.ends_with(".zst") => {
                    found.push(path)
                }
                false => {}
            }
        }
    }
    found.sort();
    found
}

fn listed(cluster: &Cluster) -> Result<Vec<String>> {
    let text = cluster.ctl(&["backup", "list", "-o", "json"])?;
    let found: Vec<Value> = serde_json::from_str(&text)?;
    let ids = found.iter().map(|it| it["id"].as_str().map(str::to_owned));
    ids.collect::<Option<_>>().context(text)
}

#[test]
fn backup_resumes_with_missing_chunks_after_a_daemon_crash() -> Result<()> {
    let mut cluster = ClusterBuilder::new("interrupted")
        .repository_with(SLOW)
        .start()?;
    let primary = cluster.wait_healthy(WAIT_TIMEOUT)?;
    cluster.sql(primary, ROWS)?;
    let source = (primary + 1) % 3;
    let name = cluster.members[source].name.clone();
    let create = ["backup", "create", "--member", &name];
    let mut first = cluster.ctl_command(&create)?;
    let mut first = first.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
    // Chunks are also uploaded while pg_basebackup runs, but only a complete copy can be resumed.
    let state_dir = cluster.members[source].state_dir();
    let progress = state_dir.join("postgres/backup-spool/clusterd-upload.json");
    wait_until("some chunks are stored", WAIT_TIMEOUT, || {
        match pieces(&cluster).len() {
            _ if !progress.exists() => Err("pg_basebackup is still running".to_owned()),
            few @ 0..3 => Err(format!("{few}")),
            _ => Ok(()),
        }
    })?;
    cluster.members[source].kill_daemon()?;
    ensure!(!first.wait()?.success(), "the backup had already finished");
    let modified = |path: &PathBuf| Ok(fs::metadata(path)?.modified()?);
    let before = pieces(&cluster);
    let times: Result<Vec<_>> = before.iter().map(modified).collect();
    let times = times?;
    ensure!(listed(&cluster)?.is_empty(), "there is a manifest");

    cluster.members[source].start()?;
    cluster.wait_healthy(WAIT_TIMEOUT)?;
    let output = cluster.ctl(&create)?;
    ensure!(output.contains("completed (full)"), "{output}");
    let all = pieces(&cluster);
    ensure!(
        all.len() > before.len() + 3,
        "{} and {}",
        before.len(),
        all.len()
    );
    // The last chunk may have arrived after the daemon was killed.
    for (path, was) in before.iter().zip(times).take(before.len() - 1) {
        ensure!(modified(path)? == was, "{} was sent again", path.display());
    }
    let log = fs::read_to_string(cluster.members[source].log())?;
    ensure!(log.contains("resuming an interrupted base backup"), "{log}");

    let copy = cluster.restore("copy", &["--latest"])?;
    let rows = copy.sql("SELECT count(*) FROM filler")?;
    ensure!(rows == ["200000"], "{rows:?}");
    copy.remove()?;
    the_cluster_knows_it_without_the_repository(&cluster)?;
    cluster.finish()
}

fn the_cluster_knows_it_without_the_repository(cluster: &Cluster) -> Result<()> {
    let there = listed(cluster)?;
    ensure!(there.len() == 1, "{there:?}");
    cluster.close_repository()?;
    wait_until(
        "the catalog lists the backup",
        WAIT_TIMEOUT,
        || match listed(cluster) {
            Ok(known) if known == there => Ok(()),
            other => Err(format!("{other:?}")),
        },
    )?;
    let output = cluster.ctl_command(&["backup", "list"])?.output()?;
    let output = String::from_utf8_lossy(&output.stderr).into_owned();
    ensure!(output.contains("Could not read the repository"), "{output}");
    cluster.open_repository()
}
