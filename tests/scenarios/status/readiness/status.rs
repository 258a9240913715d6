//! `status`, `explain`, `doctor` and `wait` agree with each other and with what the cluster can do.

use anyhow::{Context, Result, ensure};
use cluster_tests::cluster::config::SECRET;
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT};

use super::{ctl, eventually, json, wait_check};

/// Waits until no command promises a failover, for this reason.
fn wait_no_failover(cluster: &Cluster, code: &str) -> Result<()> {
    eventually(code, || {
        let explained = json(cluster, &["explain"])?;
        ensure!(explained[0]["code"] == code, "{explained}");
        ensure!(
            ![
                "could be promoted",
                "is the first failover candidate",
                "is a failover candidate"
            ]
            .iter()
            .any(|promise| explained.to_string().contains(promise)),
            "{explained}"
        );
        let status = json(cluster, &["status"])?;
        let candidates = status["candidates"].as_array().context("candidates")?;
        ensure!(
            candidates.iter().all(|one| one["is_eligible"] == false),
            "{candidates:?}"
        );
        Ok(())
    })
}

/// Waits until the first line of `status` gives this verdict, and returns the output.
fn wait_verdict(cluster: &Cluster, verdict: &str) -> Result<String> {
    eventually(verdict, || {
        let status = cluster.ctl(&["status"])?;
        let first = status.lines().next().unwrap_or_default();
        ensure!(first.contains(verdict), "{status}");
        Ok(status)
    })
}

#[test]
fn failover_is_promised_only_when_it_would_happen() -> Result<()> {
    let mut cluster = ClusterBuilder::new("promises")
        .members(2, 1)
        .mode("sync")
        .make()?;
    cluster.start_all()?;
    cluster.ctl(&["wait", "--healthy", "--timeout", "2min"])?;
    let primary = cluster.wait_primary(WAIT_TIMEOUT)?;
    let standby = cluster.members[1 - primary].name.clone();
    let rule = cluster.sync_standby_names(primary)?;
    ensure!(rule.is(1, &[&standby]), "{rule:?}");
    eventually("doctor passes", || cluster.ctl(&["doctor"]))?;
    let healthy = wait_verdict(&cluster, "HEALTHY")?;
    ensure!(healthy.lines().count() <= 15, "{healthy}");

    // Limits that the operator chose are warnings, and the cluster is still healthy.
    cluster.ctl(&["pause", "--yes"])?;
    wait_no_failover(&cluster, "paused")?;
    wait_check(&cluster, "", "failover", "warning", "paused")?;
    cluster.ctl(&["wait", "--healthy"])?;
    cluster.ctl(&["resume"])?;
    let tag = |tag| cluster.ctl(&["settings", "set", "--yes", "--member", &standby, tag]);
    tag("nofailover=true")?;
    wait_check(&cluster, "", "failover", "warning", "no standby is allowed")?;
    cluster.ctl(&["wait", "--healthy"])?;
    tag("nofailover=false")?;

    cluster.members[2].kill_host()?;
    wait_no_failover(&cluster, "no-quorum")?;
    wait_check(&cluster, "", "quorum", "failed", "2 of 3 voters")?;
    wait_check(
        &cluster,
        &cluster.members[2].name,
        "daemon",
        "failed",
        "unreachable",
    )?;
    let degraded = wait_verdict(&cluster, "DEGRADED")?;
    let lost = format!("{} is unreachable", cluster.members[2].name);
    ensure!(
        degraded.contains(&lost) && degraded.contains("Remedy: start clusterd"),
        "{degraded}"
    );
    let status = cluster.status()?;
    ensure!(
        status.contains("Next step: start clusterd") && !status.contains("all-well"),
        "{status}"
    );
    // The primary votes in a switchover, so that remains possible.
    eventually("a switchover is possible", || {
        let plan = cluster.ctl(&["switchover", "--dry-run"])?;
        ensure!(plan.contains("would become primary"), "{plan}");
        Ok(())
    })?;
    cluster.finish()
}

#[test]
fn a_member_without_quorum_is_skipped_or_marked_stale() -> Result<()> {
    let mut cluster = ClusterBuilder::new("stale").members(1, 2).start()?;
    let alone = cluster.members[2].grpc();
    let both = format!("{alone},{}", cluster.members[0].grpc());
    // Without a standby, none is waited for.
    cluster.ctl(&["wait", "--healthy"])?;
    cluster.isolate(2)?;
    eventually("the view is stale", || {
        let ended = ctl(&cluster, &["--endpoints", &alone, "status", "--verbose"])?;
        ensure!(ended.stdout.contains("is UNAVAILABLE"), "{ended:?}");
        ensure!(
            ended.stdout.contains("STALE") && ended.stdout.contains("UNKNOWN"),
            "{ended:?}"
        );
        ensure!(!ended.stdout.contains("all-well"), "{ended:?}");
        Ok(())
    })?;
    cluster.wait_primary(WAIT_TIMEOUT)?;
    eventually("the cluster is paused", || {
        cluster.ctl(&["--endpoints", &both, "pause", "--yes"])
    })?;
    ensure!(json(&cluster, &["--endpoints", &both, "status"])?["is_stale"] == false);
    eventually("reads and dry runs see the pause", || {
        ensure!(
            cluster
                .ctl(&["--endpoints", &both, "history"])?
                .contains("paused")
        );
        cluster.ctl(&["--endpoints", &both, "resume", "--dry-run"])
    })?;
    for command in [
        &["list"][..],
        &["settings", "show"],
        &["events"],
        &["pause", "--dry-run"],
    ] {
        let ended = ctl(&cluster, &[&["--endpoints", &alone], command].concat())?;
        ensure!(
            ended.stderr.matches("stale view").count() == 1,
            "{command:?}: {ended:?}"
        );
    }

    cluster.edit_config(2, SECRET, "a-secret-of-another-cluster")?;
    cluster.members[2].upgrade()?;
    cluster.members[2].heal()?;
    for member in &cluster.members {
        eventually("the mismatch is logged", || {
            let log = std::fs::read_to_string(member.log())?;
            ensure!(log.contains("secret-mismatch"), "not on {}", member.name);
            Ok(())
        })?;
    }
    cluster.finish_with(&["daemon"])
}

#[test]
fn a_failing_archive_command_is_reported_until_it_succeeds() -> Result<()> {
    let mut cluster = ClusterBuilder::new("archive-check").members(2, 1).make()?;
    let broken = cluster.folder.join("broken");
    let command = format!(
        "[postgres.parameters]\narchive_command = \"test ! -e {}\"",
        broken.display()
    );
    for member in 0..2 {
        cluster.edit_config(member, "[postgres.parameters]", &command)?;
    }
    cluster.start_all()?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let name = &cluster.members[primary].name;
    let switch = "SELECT pg_create_restore_point('x'), pg_switch_wal()";
    std::fs::write(&broken, "")?;
    cluster.sql(primary, switch)?;
    wait_check(
        &cluster,
        name,
        "archive-command",
        "failed",
        "fails for 0000",
    )?;
    std::fs::remove_file(&broken)?;
    wait_check(&cluster, name, "archive-command", "passed", "")?;
    cluster.finish()
}
