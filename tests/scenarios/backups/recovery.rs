//! Scheduled pruning, verification and archive audits, and the recovery objectives that they feed.

use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use cluster_tests::cluster::host::Host;
use cluster_tests::cluster::write_private;
use cluster_tests::orphans;
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, wait_until};
use serde_json::{Value, json};

use super::backup_schedule::far_away;
use super::incremental::private_folder;

/// A verification starts on the minute and takes a few seconds; this allows for two.
const LIMIT: std::time::Duration = WAIT_TIMEOUT.saturating_mul(3);

fn recovery(cluster: &Cluster) -> Result<Value> {
    let text = cluster.ctl(&["dr", "status", "-o", "json"])?;
    Ok(serde_json::from_str(&text)?)
}

/// Waits until the newest run of this kind has ended and matches, and returns it.
fn wait_over(cluster: &Cluster, kind: &str, is_wanted: impl Fn(&Value) -> bool) -> Result<Value> {
    wait_until(kind, LIMIT, || {
        let found = recovery(cluster).map_err(|error| format!("{error:#}"))?;
        let newest = &found[kind]["newest"];
        if newest["ended_unix_ms"].is_u64() && is_wanted(newest) {
            Ok(newest.clone())
        } else {
            Err(found[kind].to_string())
        }
    })
}

fn set(cluster: &Cluster, assignments: &[&str]) -> Result<()> {
    let words = [&["settings", "set", "--yes"], assignments].concat();
    cluster.ctl(&words)?;
    Ok(())
}

fn objective(found: &Value, name: &str) -> Result<Value> {
    let all = found["objectives"].as_array().context("objectives")?;
    let one = all.iter().find(|it| it["name"] == name);
    Ok(one.with_context(|| format!("no {name}: {found}"))?.clone())
}

fn stored(cluster: &Cluster) -> Result<Vec<Value>> {
    let text = cluster.ctl(&["backup", "list", "-o", "json"])?;
    let list: Value = serde_json::from_str(&text)?;
    Ok(list.as_array().context("a list")?.clone())
}

/// The value of the series with this name and label on the first member.
fn metric(cluster: &Cluster, name: &str, label: &str) -> Result<String> {
    let text = cluster.get(0, "/metrics")?.body;
    let line = text
        .lines()
        .find(|line| line.starts_with(&format!("{name}{{")) && line.contains(label));
    let line = line.with_context(|| format!("no {name} {label}"))?;
    Ok(line.rsplit(' ').next().unwrap_or_default().to_owned())
}

/// Audits every two seconds instead of every ten minutes.
fn audit_often(cluster: &Cluster) -> Result<()> {
    for member in &cluster.members {
        let file = member.config_file();
        let text = std::fs::read_to_string(&file)?;
        let (before, after) = text.split_once("\n[backup]\n").context("the table")?;
        let table = "\n[backup]\naudit_interval = \"2s\"\n";
        write_private(&file, &format!("{before}{table}{after}"))?;
    }
    Ok(())
}

/// Waits until the archive audit result matches.
fn wait_audit(cluster: &Cluster, what: &str, is_wanted: impl Fn(&Value) -> bool) -> Result<Value> {
    wait_until(what, WAIT_TIMEOUT, || {
        let found = recovery(cluster).map_err(|error| format!("{error:#}"))?;
        if is_wanted(&found["audit"]) {
            Ok(found["audit"].clone())
        } else {
            Err(found["audit"].to_string())
        }
    })
}

/// Deletes a segment after the only backup, takes another backup, and puts the segment back.
fn check_wal_gap_is_reported(cluster: &Cluster, backup: &str) -> Result<()> {
    let primary = cluster.wait_primary(WAIT_TIMEOUT)?;
    let whole = wait_audit(cluster, "an archive without a gap", |audit| {
        audit["missing"] == 0 && audit["first_backup"] == backup
    })?;
    let problems = whole["problems"].as_array().context("problems")?;
    ensure!(problems.is_empty() && whole["failure"].is_null(), "{whole}");
    let wal = super::incremental::object(cluster, backup, "pack.")?;
    let wal = wal.ancestors().nth(3).context("the database")?.join("wal");
    let lost = cluster.sql(primary, "SELECT pg_walfile_name(pg_current_wal_lsn())")?;
    let lost = lost.into_iter().next().context("its name")?;
    let folder = wal.join(&lost[..8]).join(&lost);
    for _ in 0..2 {
        cluster.sql(primary, "SELECT pg_switch_wal()::text")?;
        cluster.sql(primary, "CREATE TABLE IF NOT EXISTS more (number int)")?;
        cluster.sql(primary, "INSERT INTO more VALUES (1)")?;
    }
    cluster.sql(primary, "SELECT pg_switch_wal()::text")?;
    let moved = cluster.repository().join("aside");
    wait_until("the segment in the archive", WAIT_TIMEOUT, || {
        let archived = std::fs::read_dir(wal.join(&lost[..8]));
        let archived = archived.map_err(|error| error.to_string())?;
        let names = archived.flatten().map(|it| it.file_name());
        let behind = names.filter(|it| it.to_string_lossy().as_ref() > lost.as_str());
        if folder.exists() && behind.count() > 1 {
            Ok(())
        } else {
            Err(format!("{} and what follows", folder.display()))
        }
    })?;
    std::fs::rename(&folder, &moved)?;
    let found = wait_audit(cluster, "the gap", |audit| audit["missing"] == 1)?;
    ensure!(
        found["missing_names"][0] == lost.as_str() && found["first_backup"].is_null(),
        "{found}"
    );
    for shown in [
        cluster.ctl(&["dr", "status"])?,
        cluster.ctl(&["status", "--verbose"])?,
    ] {
        let words = format!("WAL GAP in the archive: 1 segment is missing: {lost}");
        ensure!(shown.contains(&words), "{shown}");
    }
    println!("{}", cluster.ctl(&["dr", "status"])?);
    ensure!(metric(cluster, "clusterd_archive_missing_segments", "")? == "1");
    // WAL after the gap is usable again from the next backup.
    cluster.ctl(&["backup", "create"])?;
    cluster.sql(primary, "SELECT pg_switch_wal()::text")?;
    let found = wait_audit(cluster, "the next backup", |audit| {
        audit["first_backup"].is_string()
    })?;
    ensure!(
        found["first_backup"] != backup && found["missing"] == 1,
        "{found}"
    );
    std::fs::rename(&moved, &folder)?;
    wait_audit(cluster, "the segment put back", |audit| {
        audit["missing"] == 0 && audit["first_backup"] == backup
    })?;
    ensure!(metric(cluster, "clusterd_archive_missing_segments", "")? == "0");
    ensure!(metric(cluster, "clusterd_archive_problems", "")? == "0");
    let first: f64 = metric(cluster, "clusterd_archive_first_recoverable_time", "")?.parse()?;
    let audited: f64 = metric(cluster, "clusterd_archive_audit_time", "")?.parse()?;
    ensure!(0.0 < first && first < audited, "{first} to {audited}");
    ensure!(metric(cluster, "clusterd_archive_audit_failing", "")? == "0");
    Ok(())
}

#[test]
fn schedule_prunes_verifies_and_reports_a_damaged_backup() -> Result<()> {
    let mut cluster = ClusterBuilder::new("recovery").repository().make()?;
    audit_often(&cluster)?;
    cluster.start_all()?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    let primary = cluster.wait_primary(WAIT_TIMEOUT)?;
    cluster.sql(
        primary,
        "CREATE TABLE kept AS SELECT generate_series(1, 1000) AS number",
    )?;
    let refused = cluster.ctl(&["settings", "set", "verify_schedule=sometimes", "--yes"]);
    let message = format!("{:#}", refused.expect_err("no schedule"));
    ensure!(message.contains("daily 02:00"), "{message}");
    set(
        &cluster,
        &[
            "rto=10min",
            "rpo=10min",
            "backup_age=1h",
            "verification_age=1h",
        ],
    )?;
    let before = cluster.ctl(&["dr", "status"])?;
    for name in ["backup-age", "verification-age"] {
        let words = format!("BREACHED: {name}, never met");
        ensure!(before.contains(&words), "{words}: {before}");
    }

    // Two backups, of which only the newest is kept.
    cluster.ctl(&["backup", "create"])?;
    let far = far_away()?;
    set(&cluster, &[&format!("backup_schedule={far}")])?;
    let backup = wait_over(&cluster, "backups", |run| run["failure"].is_null())?;
    let id = backup["id"].as_str().context("its name")?.to_owned();
    ensure!(stored(&cluster)?.len() == 2, "{:?}", stored(&cluster)?);
    set(
        &cluster,
        &[
            "keep_window=1ms",
            "keep_at_least=1",
            &format!("prune_schedule={far}"),
        ],
    )?;
    let pruned = wait_over(&cluster, "prunings", |_| true)?;
    let what = pruned["pruned"].as_str().unwrap_or_default();
    ensure!(what.starts_with("Deleted "), "{pruned}");
    let left = stored(&cluster)?;
    ensure!(left.len() == 1 && left[0]["id"] == *id, "{left:?}");

    set(&cluster, &["verify_schedule=* * * * *"])?;
    let verification = wait_over(&cluster, "verifications", |_| true)?;
    let found = &verification["verification"];
    ensure!(
        found["verdict"] == "SUCCESSFUL" && found["level"] == "start" && found["backup"] == *id,
        "{verification}"
    );
    ensure!(
        found["rto_ms"].is_u64() && found["postgres"].is_string(),
        "{verification}"
    );
    let verifier = cluster
        .members
        .iter()
        .position(|it| verification["member"] == *it.name);
    let verifier = verifier.context("its member")?;
    ensure!(
        verifier != cluster.wait_primary(WAIT_TIMEOUT)?,
        "{verification}"
    );
    // The archive position is known only after the first segment.
    cluster.sql(primary, "SELECT pg_switch_wal()::text")?;
    let kept = wait_until("every objective is met", WAIT_TIMEOUT, || {
        let found = recovery(&cluster).map_err(|error| format!("{error:#}"))?;
        for name in [
            "rto-restore",
            "rpo-archive",
            "backup-age",
            "verification-age",
        ] {
            let one = objective(&found, name).map_err(|error| format!("{error:#}"))?;
            if one["verdict"] != "ok" {
                return Err(one.to_string());
            }
        }
        Ok(found)
    })?;
    ensure!(kept["is_kept"] == true, "{kept}");
    let failover = objective(&kept, "rto-failover")?;
    ensure!(failover["verdict"] == "not measured", "{failover}");
    println!("{}", cluster.ctl(&["dr", "status"])?);
    ensure!(metric(&cluster, "clusterd_pruning_failed", "")? == "0");
    ensure!(metric(&cluster, "clusterd_scheduled_backup_failed", "")? == "0");
    let now = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs_f64();
    for (name, at_most) in [
        ("clusterd_scheduled_backup_next_time", 7.0 * 86_400.0),
        ("clusterd_verification_next_time", 60.0),
    ] {
        // A slow verification can make the schedule skip a minute.
        let next: f64 = metric(&cluster, name, "")?.parse()?;
        ensure!(
            (now - 60.0..=now + at_most).contains(&next),
            "{name} is {next}, now is {now}"
        );
    }
    ensure!(metric(&cluster, "clusterd_verification_failed", "")? == "0");
    let breached = |cluster: &Cluster| {
        let label = "objective=\"verification-age\"";
        metric(cluster, "clusterd_objective_breached", label)
    };
    ensure!(breached(&cluster)? == "0");

    // Flip one byte of the backup.
    let base = super::incremental::object(&cluster, &id, "pack.")?;
    let mut content = std::fs::read(&base)?;
    let middle = content.len() / 2;
    content[middle] ^= 1;
    std::fs::write(&base, content)?;
    let failed = wait_over(&cluster, "verifications", |run| run["failure"].is_string())?;
    let message = failed["failure"].as_str().unwrap_or_default();
    ensure!(
        message.starts_with("FAILED: ") && message.contains("/pack."),
        "{failed}"
    );
    set(&cluster, &["verify_schedule=off", "verification_age=1ms"])?;
    wait_over(&cluster, "verifications", |run| run["failure"].is_string())?;
    let dr_status = cluster.ctl(&["dr", "status"])?;
    let status = cluster.ctl(&["status", "--verbose"])?;
    println!("{dr_status}\n{status}");
    for shown in [&dr_status, &status] {
        ensure!(
            shown.contains("BREACHED: verification-age since "),
            "{shown}"
        );
        ensure!(
            shown.contains(" FAILED ") && shown.contains("/pack."),
            "{shown}"
        );
    }
    ensure!(metric(&cluster, "clusterd_verification_failed", "")? == "1");
    ensure!(breached(&cluster)? == "1");
    let history = cluster.ctl(&["history"])?;
    for word in ["prune-completed", "verify-completed", "verify-failed"] {
        ensure!(history.contains(word), "{word}: {history}");
    }

    // A repaired backup counts again once it has been verified.
    wait_audit(&cluster, "no usable backup", |audit| {
        audit["first_backup"].is_null()
    })?;
    let mut content = std::fs::read(&base)?;
    content[middle] ^= 1;
    std::fs::write(&base, content)?;
    cluster.ctl(&["backup", "verify", "--level", "files"])?;
    check_wal_gap_is_reported(&cluster, &id)?;

    // No scratch copy is left.
    for member in &cluster.members {
        let scratch = member.state_dir().join("postgres/verify");
        if scratch.exists() {
            let left = std::fs::read_dir(&scratch)?.count();
            ensure!(left == 0, "{left} in {}", scratch.display());
        }
    }
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.finish_with(&["objective-breached", "verification-failed"])
}

#[test]
fn clusterctl_verifies_and_prunes_an_encrypted_repository() -> Result<()> {
    let mut cluster = ClusterBuilder::new("verify-prune").repository().make()?;
    let key = format!("{}/backup.key", private_folder(&cluster, "keys")?);
    let mut generate = cluster
        .clients
        .command_as_postgres(&cluster.backup_program());
    generate.args(["key", "generate", &key]);
    let table = format!(
        "[backup]\nrecipients = [\"{}\"]",
        Host::run(generate)?.trim()
    );
    for member in 0..3 {
        cluster.edit_config(member, "[backup]", &table)?;
    }
    // Only one member has the private key.
    cluster.edit_config(2, "[backup]", &format!("[backup]\nidentity = \"{key}\""))?;
    cluster.start_all()?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    let run = |line: &str, code: i32| -> Result<Value> {
        let words: Vec<&str> = line.split(' ').chain(["-o", "json"]).collect();
        let output = orphans::output(&mut cluster.ctl_command(&words)?)?;
        ensure!(output.status.code() == Some(code), "{line}: {output:?}");
        Ok(serde_json::from_slice(&output.stdout).unwrap_or_default())
    };
    run("backup verify", 3)?;
    let [keyless, reader] = [0, 2].map(|member| &cluster.members[member].name);
    let primary = &cluster.members[cluster.wait_primary(WAIT_TIMEOUT)?].name;
    let create = || -> Result<String> {
        let backup = run(&format!("backup create --member {primary}"), 0)?;
        Ok(backup["id"].as_str().context("an ID")?.to_owned())
    };
    let (old, new) = (create()?, create()?);
    run("backup verify --backup none", 3)?;
    run(&format!("backup verify --member {keyless}"), 3)?;
    ensure!(run("backup verify --dry-run", 0)?["verdict"].is_null());

    ensure!(run("backup prune --dry-run", 0)?["would_delete"] == json!([]));
    run("backup prune --keep-window 7 --yes", 2)?;
    let prune = "backup prune --keep-window 1ms --keep-at-least 1";
    run(prune, 2)?;
    let plan = run(&format!("{prune} --dry-run"), 0)?;
    ensure!(plan["would_delete"] == json!([old]), "{plan}");
    let verify_old = format!("backup verify --level files --backup {old}");
    run(&verify_old, 0)?;
    let files = Command::new("find")
        .arg(cluster.repository())
        .args(["-path", &format!("*/{old}/pack.*"), "-delete"])
        .status()?;
    ensure!(files.success());
    ensure!(run(&verify_old, 8)?["verdict"] == "FAILED");
    let wait_warning = |is_expected: bool| {
        crate::hosts::eventually("the warning in status", || {
            let status = cluster.ctl(&["status"])?;
            ensure!(
                status.contains("The last verification failed") == is_expected,
                "{status}"
            );
            Ok(())
        })
    };
    wait_warning(true)?;
    run(&format!("{prune} --yes --reason space"), 0)?;
    run(&verify_old, 3)?;

    let verified = run("backup verify", 0)?;
    wait_warning(false)?;
    ensure!(
        verified["backup"] == *new && verified["member"] == **reader && verified["rto_ms"].is_u64(),
        "{verified}"
    );
    let mut find = Command::new("find");
    find.arg(cluster.repository()).args(["-user", "root"]);
    let owned_by_root = Host::run(find)?;
    ensure!(owned_by_root.is_empty(), "{owned_by_root}");
    wait_until("the audit records", WAIT_TIMEOUT, || {
        let log = cluster
            .ctl(&["audit", "list", "-o", "tsv"])
            .map_err(|error| error.to_string())?;
        let count = |rpc: &str, word: &str| {
            log.lines()
                .filter(|line| line.contains(rpc) && line.contains(word))
                .count()
        };
        let counts = [
            count("VerifyBackup", "succeeded"),
            count("VerifyBackup", "failed"),
            count("PruneBackups", "space"),
            count("PruneBackups", ""),
        ];
        if counts == [2, 1, 1, 1] {
            Ok(())
        } else {
            Err(log)
        }
    })?;
    cluster.finish()
}
