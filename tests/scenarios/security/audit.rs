//! The audit log survives a failover and a flood of refusals, and reaches the repository.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use cluster_tests::cluster::config::TOKEN;
use cluster_tests::{Cluster, WAIT_TIMEOUT, orphans, wait_until};
use serde_json::Value;

const FLOOD: u64 = 200;

/// Waits until the records that `audit list` prints satisfy `is_expected`.
fn wait_listed(
    cluster: &Cluster,
    since_unix_ms: u64,
    flags: &[&str],
    is_expected: impl Fn(&[Value]) -> bool,
) -> Result<Vec<Value>> {
    let arguments = [&["audit", "list", "--output", "json"][..], flags].concat();
    wait_until("the audit entries are listed", WAIT_TIMEOUT, || {
        let text = cluster.ctl(&arguments).map_err(|error| error.to_string())?;
        let entries: Vec<Value> = serde_json::from_str(&text).map_err(|_| text.clone())?;
        let records = entries.iter().map(|entry| entry["record"].clone());
        // `clusterctl` repeats a change on another member if the first knows no leader.
        let records = records.filter(|record| record["status"] != "gRPC Unavailable");
        // The journey has configured the cluster and run other steps.
        let records = records.filter(|record| record["at_unix_ms"].as_u64() >= Some(since_unix_ms));
        let records: Vec<Value> = records.collect();
        if is_expected(&records) {
            Ok(records)
        } else {
            Err(text)
        }
    })
}

/// The complete objects of the audit log below a directory.
fn objects(folder: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        let path = entry.path();
        if path.is_dir() {
            found.extend(objects(&path));
        } else if path.extension().is_some_and(|ending| ending == "jsonl") {
            found.push(path);
        }
    }
    found
}

/// The exit code of `audit verify --file` for this content.
fn verify_file(cluster: &Cluster, content: &str) -> Result<Option<i32>> {
    let file = cluster.folder.join("checked.jsonl");
    fs::write(&file, content)?;
    let file = file.to_str().context("a path")?;
    let mut command = cluster.ctl_command(&["audit", "verify", "--file", file])?;
    Ok(orphans::output(&mut command)?.status.code())
}

fn audit_log_survives_failover_and_refusals_and_detects_tampering(
    cluster: &mut Cluster,
) -> Result<()> {
    let began = u64::try_from(jiff::Timestamp::now().as_millisecond())?;
    let old = cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.ctl(&["pause", "--yes", "--dry-run"])?;
    cluster.ctl(&["pause", "--yes", "--reason", "ticket 17"])?;
    cluster.ctl(&["resume", "--yes"])?;
    ensure!(cluster.ctl(&["resume", "--yes"]).is_err(), "not paused");
    let changes = wait_listed(cluster, began, &[], |records| records.len() == 3)?;
    let pause = changes.iter().find(|it| it["operation"] == "Admin/Pause");
    let pause = pause.context("the pause is not listed")?;
    ensure!(
        pause["actor"] == "admin-token"
            && pause["reason"] == "ticket 17"
            && pause["outcome"] == "succeeded"
            && pause["source"] != "unknown",
        "{pause}"
    );
    let failed = changes.iter().filter(|it| it["outcome"] == "failed");
    ensure!(failed.count() == 1, "{changes:?}");

    for _ in 0..FLOOD {
        let reply = cluster.request((old + 1) % 3, "POST", "/reload", "")?;
        ensure!(reply.status == 401, "{reply:?}");
    }
    let refusals = wait_listed(cluster, began, &["--refusals"], |records| {
        let counts = records.iter().filter_map(|record| record["count"].as_u64());
        counts.sum::<u64>() == FLOOD
    })?;
    ensure!(refusals.len() < 20, "not aggregated: {refusals:?}");

    cluster.members[old].kill_host()?;
    cluster.wait_other_primary(old, WAIT_TIMEOUT)?;
    cluster.members[old].start()?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.ctl(&["pause", "--yes", "--reason", "after failover"])?;
    let later = wait_listed(cluster, began, &["--actor", "admin-token"], |records| {
        records.len() == 4
    })?;
    ensure!(later[..3] == changes[..], "{later:?}");
    let verified = cluster.ctl(&["audit", "verify"])?;
    ensure!(verified.contains("is intact"), "{verified}");

    let file = cluster.folder.join("audit.jsonl");
    cluster.ctl(&["audit", "export", file.to_str().context("a path")?])?;
    let export = fs::read_to_string(&file)?;
    ensure!(!export.contains(TOKEN), "the export has the token");
    ensure!(verify_file(cluster, &export)? == Some(0), "{export}");
    let (truncated, _) = export.trim_end().rsplit_once('\n').context("one line")?;
    ensure!(verify_file(cluster, truncated)? == Some(8));
    let edited = export.replace("ticket 17", "ticket 18");
    ensure!(verify_file(cluster, &edited)? == Some(8));

    let copy = wait_until("the log is in the repository", WAIT_TIMEOUT, || {
        let paths = objects(&cluster.repository());
        let texts = paths
            .iter()
            .filter_map(|path| fs::read_to_string(path).ok());
        let copy: String = texts.collect();
        let expected = ["ticket 17", "after failover", "POST /reload"];
        match expected.into_iter().find(|text| !copy.contains(text)) {
            None => Ok(copy),
            Some(text) => Err(format!("no `{text}` in {paths:?}")),
        }
    })?;
    ensure!(verify_file(cluster, &copy)? == Some(0), "{copy}");
    cluster.ctl(&["resume"]).map(drop)
}
step!(audit_log_survives_failover_and_refusals_and_detects_tampering);
