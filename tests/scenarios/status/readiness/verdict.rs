//! Faults that only a failover would reveal degrade the cluster, and expected states do not.

use anyhow::{Result, ensure};
use cluster_tests::cluster::member::{GRPC_PORT, POSTGRES_PORT};
use cluster_tests::{Cluster, ClusterBuilder, Cut, WAIT_TIMEOUT};

use super::{ctl, eventually, json, wait_check};

/// Waits until `status`, `doctor` and the metrics of every member give this verdict.
fn wait_agreement(cluster: &Cluster, is_healthy: bool) -> Result<()> {
    eventually("all members and commands agree", || {
        for (index, member) in cluster.members.iter().enumerate() {
            let endpoint = member.grpc();
            let status = json(cluster, &["--endpoints", &endpoint, "status"])?;
            let summary = &status["summary"];
            ensure!((summary["verdict"] == "healthy") == is_healthy, "{summary}");
            let doctor = ctl(cluster, &["--endpoints", &endpoint, "doctor"])?;
            ensure!((doctor.code == Some(0)) == is_healthy, "{doctor:?}");
            let metrics = cluster.get(index, "/metrics")?.body;
            let gauge = metrics
                .lines()
                .find(|line| line.starts_with("clusterd_healthy{"));
            ensure!(
                gauge.map(|line| line.ends_with(" 1")) == Some(is_healthy),
                "{gauge:?}"
            );
        }
        Ok(())
    })
}

#[test]
fn latent_faults_are_reported_until_they_are_repaired() -> Result<()> {
    let mut cluster = ClusterBuilder::new("latent").make()?;
    let hook = cluster.folder.join("hook");
    std::os::unix::fs::symlink("/bin/false", &hook)?;
    let table = format!(
        "[callbacks.on_reload]\ncommand = [\"{}\"]\n[postgres]\n",
        hook.display()
    );
    for member in 0..3 {
        cluster.edit_config(member, "[postgres]\n", &table)?;
    }
    cluster.start_all()?;
    cluster.ctl(&["wait", "--healthy", "--timeout", "2min"])?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let paused = (primary + 1) % 3;
    let (first, second) = (
        &cluster.members[paused],
        &cluster.members[(primary + 2) % 3],
    );

    cluster.sql(paused, "SELECT pg_wal_replay_pause()::text")?;
    wait_check(&cluster, &first.name, "promotable", "failed", "paused")?;
    cluster.sql(paused, "SELECT pg_wal_replay_resume()::text")?;

    let hba = cluster.sql(paused, "SHOW hba_file")?.concat();
    let rules = std::fs::read_to_string(&hba)?;
    std::fs::write(&hba, format!("host all app all reject\n{rules}"))?;
    first.cut(&Cut::Calls(
        vec![second.host.address.clone()],
        POSTGRES_PORT,
    ))?;
    wait_check(
        &cluster,
        &first.name,
        "member-links",
        "failed",
        "PostgreSQL on",
    )?;
    wait_check(
        &cluster,
        &first.name,
        "access-files",
        "failed",
        "pg_hba.conf",
    )?;
    first.heal()?;

    // Two Raft followers never call each other.
    let leader = json(&cluster, &["status"])?["raft_leader"].clone();
    let followers: Vec<_> = cluster
        .members
        .iter()
        .filter(|member| leader != member.name.as_str())
        .collect();
    ensure!(followers.len() == 2, "the Raft leader is {leader}");
    followers[0].cut(&Cut::Calls(
        vec![followers[1].host.address.clone()],
        GRPC_PORT,
    ))?;
    cluster.ctl(&["reload", &first.name])?;
    wait_check(
        &cluster,
        &followers[0].name,
        "member-links",
        "failed",
        "clusterd on",
    )?;
    followers[0].heal()?;

    wait_check(
        &cluster,
        &first.name,
        "callback-failed",
        "failed",
        "on_reload",
    )?;
    wait_agreement(&cluster, false)?;
    std::fs::remove_file(&hook)?;
    std::fs::copy("/bin/true", &hook)?;
    wait_agreement(&cluster, true)?;
    cluster.finish()
}

fn a_delayed_standby_is_healthy_and_blocks_nothing(cluster: &mut Cluster) -> Result<()> {
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let late = (primary + 1) % 3;
    let name = &cluster.members[late].name;
    let wait_value = |parameter: &str, value: &str| {
        eventually(parameter, || {
            let found = cluster.sql(late, &format!("SHOW {parameter}"))?;
            ensure!(found == [value], "{found:?}");
            Ok(())
        })
    };
    cluster.ctl(&[
        "settings",
        "set",
        "--yes",
        "--member",
        name,
        "apply_delay=1h",
    ])?;
    wait_value("recovery_min_apply_delay", "1h")?;
    cluster.sql(primary, "CREATE TABLE recent ()")?;
    cluster.ctl(&["wait", "--healthy"])?;
    cluster.ctl(&["switchover", "--yes"])?;
    cluster.ctl(&["wait", "--healthy", "--timeout", "30s"])?;

    cluster.ctl(&["settings", "set", "--yes", "parameters.shared_buffers=24MB"])?;
    eventually("every member needs a restart", || {
        let plan = cluster.ctl(&["restart", "--pending", "--dry-run"])?;
        ensure!(plan.matches("shared_buffers").count() >= 3, "{plan}");
        Ok(())
    })?;
    cluster.ctl(&["restart", "--pending", "--yes"])?;
    wait_value("shared_buffers", "24MB")?;
    wait_agreement(cluster, true)?;
    ensure!(
        cluster.sql(
            late,
            "SELECT count(*) FROM pg_class WHERE relname = 'recent'"
        )? == ["0"]
    );
    Ok(())
}
step!(a_delayed_standby_is_healthy_and_blocks_nothing);

/// Routine work leaves the cluster HEALTHY from the moment that its command returns.
fn routine_work_is_no_problem(cluster: &mut Cluster) -> Result<()> {
    cluster.ctl(&[
        "settings",
        "set",
        "--yes",
        "rpo=10min",
        "prune_schedule=off",
    ])?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    eventually("the RPO is measured", || {
        cluster.sql(primary, "SELECT pg_switch_wal()::text")?;
        let objectives = &json(cluster, &["status"])?["objectives"];
        ensure!(objectives[2]["verdict"] == "ok", "{objectives}");
        Ok(())
    })?;
    cluster.wait_healthy()?;
    ensure!(cluster.ctl(&["status"])?.contains("prune_schedule is off"));
    let doctor = ctl(cluster, &["doctor"])?.stdout;
    ensure!(
        !doctor.contains("state-volume") && doctor.lines().all(|line| line.len() <= 120),
        "{doctor}"
    );
    for member in 0..cluster.members.len() {
        cluster.edit_config(member, "[postgres]\n", "[postgres]\n\n")?;
    }
    let names =
        [primary + 1, primary + 2, primary].map(|index| cluster.members[index % 3].name.as_str());
    let restarts = names.map(|name| vec!["restart", name]);
    let mut problems = std::collections::BTreeSet::new();
    for command in [vec!["reload"]]
        .into_iter()
        .chain(restarts)
        .chain([vec!["switchover"]])
    {
        cluster.ctl(&[&command[..], &["--yes"]].concat())?;
        eventually("the work has no effects left", || {
            let summary = &json(cluster, &["status"])?["summary"];
            let list = |key: &str| summary[key].as_array().into_iter().flatten();
            problems.extend(list("problems").map(|it| {
                format!(
                    "{command:?}: {} {} {}",
                    it["code"], it["member"], it["cause"]
                )
            }));
            let is_awaited = |it: &serde_json::Value| {
                it["code"] != "objective-not-measured" || command == ["reload"]
            };
            ensure!(
                summary["verdict"] == "healthy" && !list("expected").any(is_awaited),
                "{summary}"
            );
            Ok(())
        })?;
    }
    ensure!(problems.is_empty(), "{problems:#?}");
    cluster.ctl(&["settings", "set", "--yes", "rpo="])?;
    Ok(())
}
step!(routine_work_is_no_problem);

#[test]
fn a_standby_that_keeps_crashing_is_reported_but_one_that_is_restarted_is_not() -> Result<()> {
    let cluster = ClusterBuilder::new("crash-loop").start()?;
    let standby = &cluster.members[(cluster.wait_replicating(WAIT_TIMEOUT)? + 1) % 3];
    let is_reported = || {
        anyhow::Ok(
            cluster
                .wait_healthy()?
                .warnings()
                .contains("repeated-crashes"),
        )
    };
    for _ in 0..3 {
        cluster.ctl(&["restart", &standby.name, "--yes"])?;
    }
    for _ in 0..3 {
        ensure!(!is_reported()?, "it was reported too early");
        let killed = standby.postmaster_pid()?;
        standby.kill_postmaster()?;
        eventually("a new server", || {
            ensure!(standby.postmaster_pid()? != killed, "it has not started");
            cluster.wait_replicating(WAIT_TIMEOUT).map(drop)
        })?;
    }
    eventually("the warning", || {
        ensure!(is_reported()?, "there is none");
        Ok(())
    })?;
    cluster.finish()
}
