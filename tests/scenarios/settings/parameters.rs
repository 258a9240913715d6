//! PostgreSQL parameters as settings: applied, rejected, overridden, pending and rolled out.

use anyhow::{Result, ensure};
use cluster_tests::storm::{self, Storm};
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, wait_until};
use serde_json::Value;

use crate::drill::{Drill, LONGEST_OUTAGE};

/// A rolling restart waits for restarted standbys to become synchronous again.
const ROLL_PATIENCE: &str = "5min";

fn shown(cluster: &Cluster, member: usize, parameter: &str) -> Result<String, String> {
    let rows = cluster.sql(member, &format!("SHOW {parameter}"));
    let rows = rows.map_err(|error| format!("{error:#}"))?;
    Ok(rows.concat())
}

fn wait_shown(cluster: &Cluster, member: usize, parameter: &str, wanted: &str) -> Result<()> {
    let what = format!("{parameter} = {wanted} on {member}");
    wait_until(&what, WAIT_TIMEOUT, || {
        match shown(cluster, member, parameter)? {
            is if is == wanted => Ok(()),
            is => Err(is),
        }
    })
}

fn pending(cluster: &Cluster, member: usize) -> Result<Value, String> {
    let answer = cluster
        .read(member, "/patroni")
        .map_err(|error| format!("{error:#}"))?;
    Ok(answer.json()["pending_restart_reason"].clone())
}

fn refused(cluster: &Cluster, words: &[&str]) -> Result<String> {
    let words = [&["settings", "set"], words].concat();
    match cluster.ctl(&words) {
        Ok(text) => anyhow::bail!("the change was accepted: {text}"),
        Err(error) => Ok(format!("{error:#}")),
    }
}

fn parameters_follow_the_settings_and_bad_ones_change_nothing(cluster: &mut Cluster) -> Result<()> {
    let revisions = || -> Result<Vec<u64>> {
        let history = cluster.ctl(&["settings", "history", "-o", "json"])?;
        let history: Vec<Value> = serde_json::from_str(&history)?;
        Ok(history
            .iter()
            .filter_map(|it| it["revision"].as_u64())
            .collect())
    };
    let earlier = revisions()?;
    let primary = cluster.wait_primary(WAIT_TIMEOUT)?;
    let standby = (primary + 1) % 3;
    let name = cluster.members[standby].name.clone();
    cluster.ctl(&[
        "settings",
        "set",
        "parameters.work_mem=8MB",
        "standby.parameters.max_standby_streaming_delay=7s",
        "primary.parameters.checkpoint_timeout=9min",
    ])?;
    cluster.ctl(&[
        "settings",
        "set",
        "--member",
        &name,
        "parameters.work_mem=16MB",
    ])?;
    for member in 0..3 {
        let (work_mem, delay, timeout) = match member {
            it if it == primary => ("8MB", "30s", "9min"),
            it if it == standby => ("16MB", "7s", "5min"),
            _ => ("8MB", "7s", "5min"),
        };
        wait_shown(cluster, member, "work_mem", work_mem)?;
        wait_shown(cluster, member, "max_standby_streaming_delay", delay)?;
        wait_shown(cluster, member, "checkpoint_timeout", timeout)?;
    }
    // A file for PostgreSQL adds to the settings, and our own output changes nothing.
    let file = cluster.folder.join("pasted").display().to_string();
    std::fs::write(&file, "Search_Path = '\"$user\", app'\t# pasted\r\n")?;
    cluster.ctl(&["settings", "apply", &file])?;
    wait_shown(cluster, primary, "search_path", "\"$user\", app")?;
    ensure!(cluster.sql(primary, "SHOW work_mem")? == ["8MB"]);
    std::fs::write(&file, cluster.ctl(&["settings", "show", "-o", "yaml"])?)?;
    let output = cluster.ctl(&["settings", "apply", &file])?;
    ensure!(output.contains("already have these values"), "{output}");
    std::fs::write(&file, "keep_window = 1m\n")?;
    for (flag, resets) in [("--yes", false), ("--merge", false), ("--replace", true)] {
        let output = cluster.ctl(&["settings", "apply", &file, flag, "--dry-run"])?;
        ensure!(output.contains("WARNING: keep_window 1min"), "{output}");
        ensure!(output.contains("work_mem 8MB ->") == resets, "{output}");
    }
    std::fs::write(&file, "# tuning\nwork_mem = lots\n")?;
    let refusal = cluster
        .ctl(&["settings", "apply", &file])
        .expect_err("invalid");
    ensure!(
        format!("{refusal:#}").contains("pasted: line 2: "),
        "{refusal:#}"
    );
    let before = cluster.ctl(&["settings", "show", "-o", "tsv"])?;
    let output = refused(
        cluster,
        &[
            "parameters.work_mem=lots",
            "parameters.no_such=1",
            "sync_standbys=2",
        ],
    )?;
    ensure!(
        output.contains("work_mem") && output.contains("no_such"),
        "{output}"
    );
    for member in &cluster.members {
        ensure!(
            output.contains(&format!("{}: ", member.name)),
            "not every member reported the error: {output}"
        );
    }
    let output = refused(
        cluster,
        &[
            "parameters.fsync=off",
            "parameters.shared_preload_libraries=/x",
        ],
    )?;
    ensure!(
        output.contains("is managed by clusterd") && output.contains("config file"),
        "{output}"
    );
    ensure!(
        cluster.ctl(&["settings", "show", "-o", "tsv"])? == before,
        "the settings changed"
    );
    // Per-role parameters follow the role.
    cluster.ctl(&["switchover", "--to", &name, "--yes"])?;
    wait_shown(cluster, standby, "checkpoint_timeout", "9min")?;
    wait_shown(cluster, standby, "max_standby_streaming_delay", "30s")?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    wait_shown(cluster, primary, "checkpoint_timeout", "5min")?;
    wait_shown(cluster, primary, "max_standby_streaming_delay", "7s")?;
    // Roll back all changes at once.
    assert_eq!(revisions()?.len(), earlier.len() + 3);
    let initial = earlier.into_iter().max().unwrap_or_default();
    cluster.ctl(&["settings", "rollback", &initial.to_string()])?;
    wait_shown(cluster, standby, "work_mem", "4MB")?;
    wait_shown(cluster, primary, "checkpoint_timeout", "5min")?;
    // A value is validated even if every member overrides it, because it may apply later.
    for member in &cluster.members {
        let own = ["--member", &member.name, "parameters.work_mem=1MB"];
        cluster.ctl(&[&["settings", "set"], &own[..]].concat())?;
    }
    let output = refused(cluster, &["parameters.work_mem=lots"])?;
    ensure!(output.contains("work_mem"), "{output}");
    Ok(())
}
step!(parameters_follow_the_settings_and_bad_ones_change_nothing);

fn a_change_names_each_member_on_which_it_has_no_effect(cluster: &mut Cluster) -> Result<()> {
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let standby = (primary + 1) % 3;
    let name = cluster.members[standby].name.clone();
    let set = |cluster: &Cluster, assignment: &str, expected: &str| -> Result<()> {
        let output = cluster.ctl(&["settings", "set", assignment])?;
        ensure!(output.contains(expected), "{assignment}: {output}");
        Ok(())
    };
    let wait_doctor = |text: &str, is_expected: bool| {
        wait_until(text, WAIT_TIMEOUT, || {
            let output = cluster.ctl(&["doctor", "-o", "tsv"]);
            let output = output.map_err(|error| format!("{error:#}"))?;
            (output.contains(text) == is_expected)
                .then_some(())
                .ok_or(output)
        })
    };
    set(cluster, "work_mem=7MB", "- in effect on")?;
    ensure!(cluster.sql(standby, "SHOW work_mem")? == ["7MB"]);
    set(
        cluster,
        "hba.10=host all nobody all reject",
        "- in effect on",
    )?;

    let auto_conf = cluster.members[standby]
        .data_dir()
        .join("postgresql.auto.conf");
    std::fs::write(&auto_conf, "work_mem = 8MB\njit = off\n")?;
    wait_doctor("work_mem is overridden", true)?;
    wait_doctor("in jit, work_mem", true)?;
    let overridden = format!("NOT in effect on {name}: work_mem: ALTER SYSTEM sets it to 8MB");
    set(cluster, "work_mem=31MB", "Stored, but not in effect")?;
    set(cluster, "work_mem=32MB", &overridden)?;
    set(cluster, "parameters.work_mem=", &overridden)?;
    std::fs::write(&auto_conf, "")?;
    cluster.ctl(&["reload", &name])?;
    wait_doctor("parameter-overrides", false)?;

    cluster.sql(primary, "ALTER DATABASE postgres SET work_mem = '9MB'")?;
    set(cluster, "work_mem=6MB", "ALTER DATABASE postgres")?;
    cluster.sql(primary, "ALTER DATABASE postgres RESET work_mem")?;
    set(cluster, "shared_buffers=136MB", "Changed:")?;
    set(cluster, "shared_buffers=144MB", "restart --pending")?;
    cluster.members[standby].kill_host()?;
    wait_until("a change without the standby", WAIT_TIMEOUT, || {
        set(cluster, "jit=off", &format!("not confirmed on {name}"))
            .map_err(|error| format!("{error:#}"))
    })?;
    cluster.members[standby].start()?;
    wait_shown(cluster, standby, "jit", "off")?;
    Ok(())
}
step!(a_change_names_each_member_on_which_it_has_no_effect);

fn a_library_is_checked_and_then_preloaded_on_every_member(cluster: &mut Cluster) -> Result<()> {
    const NAME: &str = "shared_preload_libraries";
    let output = refused(cluster, &[&format!("parameters.{NAME}=uninstalled")])?;
    ensure!(output.contains("uninstalled"), "{output}");
    for list in ["pg_stat_statements", ""] {
        cluster.ctl(&[
            "settings",
            "set",
            "--yes",
            &format!("parameters.{NAME}={list}"),
        ])?;
        cluster.ctl(&["restart", "--yes", "--pending", "--timeout", ROLL_PATIENCE])?;
        for member in 0..cluster.members.len() {
            wait_shown(cluster, member, NAME, list)?;
        }
        cluster.wait_healthy()?;
        if !list.is_empty() {
            // A password verifier must not show up for monitoring roles.
            cluster.ctl(&["secret", "rotate", "rewind-password", "--yes"])?;
            let primary = cluster.wait_primary(WAIT_TIMEOUT)?;
            let tracked = "CREATE EXTENSION pg_stat_statements; \
                SELECT query FROM pg_stat_statements WHERE query ~* '^ *alter role.*password'";
            assert_eq!(cluster.sql(primary, tracked)?, [""; 0]);
            cluster.sql(primary, "DROP EXTENSION pg_stat_statements")?;
        }
    }
    Ok(())
}
step!(a_library_is_checked_and_then_preloaded_on_every_member);

#[test]
fn pending_restart_is_applied_by_rolling_restart_under_writes() -> Result<()> {
    let cluster = ClusterBuilder::new("rolling").start()?;
    let drill = Drill::begin(&cluster)?;
    let first = drill.primary;
    cluster.ctl(&[
        "settings",
        "set",
        "parameters.max_connections=120",
        "parameters.shared_buffers=144MB",
    ])?;
    for member in 0..3 {
        wait_until("a restart is pending", WAIT_TIMEOUT, || {
            match pending(&cluster, member)? {
                it if it["shared_buffers"]["new_value"] == "144MB"
                    && it["max_connections"]["new_value"] == "120" =>
                {
                    Ok(())
                }
                it => Err(it.to_string()),
            }
        })?;
    }
    let would = cluster.ctl(&["restart", "--pending", "--dry-run"])?;
    ensure!(would.contains("shared_buffers"), "{would}");
    let output = cluster.ctl(&["restart", "--pending", "--yes", "--timeout", ROLL_PATIENCE])?;
    ensure!(output.contains("switched over"), "{output}");
    ensure!(cluster.wait_primary(WAIT_TIMEOUT)? != first, "{output}");
    for member in 0..3 {
        wait_shown(&cluster, member, "shared_buffers", "144MB")?;
        wait_shown(&cluster, member, "max_connections", "120")?;
    }
    let again = cluster.ctl(&["restart", "--pending", "--yes"])?;
    ensure!(again.contains("no member has a pending restart"), "{again}");
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    let (history, outage) = drill.end(&cluster)?;
    println!("longest outage {outage:?}");
    ensure!(outage < LONGEST_OUTAGE, "{outage:?}");
    let primary = cluster.wait_primary(WAIT_TIMEOUT)?;
    let missing = cluster.missing(primary, &history)?;
    ensure!(
        missing.is_empty(),
        "the rolling restart lost rows: {missing:?}"
    );
    cluster.finish()
}

/// A value that PostgreSQL parses but cannot start with. The first standby detects it and keeps its
/// old value, and the rolling restart ends before it reaches another member.
#[test]
fn parameter_that_prevents_startup_ends_the_rolling_restart() -> Result<()> {
    let cluster = ClusterBuilder::new("too-much").start()?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let started = "SELECT pg_postmaster_start_time()::text";
    let before = cluster.sql(primary, started)?;
    cluster.ctl(&[
        "settings",
        "set",
        "parameters.shared_buffers=7TB",
        "parameters.work_mem=8MB",
    ])?;
    wait_until("a restart is pending", WAIT_TIMEOUT, || {
        match pending(&cluster, primary)? {
            it if it["shared_buffers"]["new_value"] == "7TB" => Ok(()),
            it => Err(it.to_string()),
        }
    })?;
    let output = match cluster.ctl(&["restart", "--pending", "--yes", "--timeout", ROLL_PATIENCE]) {
        Ok(text) => text,
        Err(error) => format!("{error:#}"),
    };
    ensure!(
        output.contains("could not start with shared_buffers = 7TB"),
        "{output}"
    );
    let restart = cluster.ctl(&["restart", &cluster.members[(primary + 1) % 3].name, "--yes"]);
    let output = format!("{:#}", restart.expect_err("the standby falls back"));
    ensure!(output.contains("shared_buffers = 7TB"), "{output}");
    let output = cluster.ctl(&["settings", "set", "parameters.shared_buffers="])?;
    ensure!(output.contains("7TB"), "the setting was reverted: {output}");
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    for member in 0..3 {
        wait_shown(&cluster, member, "shared_buffers", "128MB")?;
        wait_shown(&cluster, member, "work_mem", "8MB")?;
        wait_until("nothing waits any more", WAIT_TIMEOUT, || {
            match pending(&cluster, member)? {
                Value::Null => Ok(()),
                it => Err(it.to_string()),
            }
        })?;
    }
    ensure!(
        cluster.sql(primary, started)? == before,
        "the primary was restarted"
    );
    cluster.finish()
}

#[test]
fn a_failed_fallback_ends_the_rolling_restart() -> Result<()> {
    let cluster = ClusterBuilder::new("no-fallback").start()?;
    let standby = (cluster.wait_replicating(WAIT_TIMEOUT)? + 1) % 3;
    cluster.ctl(&["settings", "set", "parameters.shared_buffers=144MB"])?;
    let auto_conf = cluster.members[standby]
        .data_dir()
        .join("postgresql.auto.conf");
    // Only a real start allocates the memory.
    for (line, cause, keeps_running) in [
        ("shared_preload_libraries = 'gone'", "\"gone\"", true),
        ("shared_buffers = 7TB", "shared memory", false),
    ] {
        std::fs::write(&auto_conf, line)?;
        let roll = cluster.ctl(&["restart", "--pending", "--yes", "--timeout", "90s"]);
        let output = format!("{:#}", roll.expect_err("the standby cannot start"));
        ensure!(output.contains(cause), "{output}");
        ensure!(cluster.sql(standby, "SELECT 'up'").is_ok() == keeps_running);
    }
    std::fs::write(&auto_conf, "")?;
    cluster.ctl(&["settings", "rollback", "0"])?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.finish()
}

/// The primary restarts first when it has to record lowered values, and it has per-role parameters
/// here.
#[test]
fn parameter_that_prevents_primary_startup_is_not_used() -> Result<()> {
    let cluster = ClusterBuilder::new("too-much-primary").start()?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let changes = [
        "primary.parameters.checkpoint_timeout=9min",
        "standby.parameters.checkpoint_timeout=7min",
        "parameters.max_connections=80",
        "parameters.shared_buffers=7TB",
    ];
    cluster.ctl(&[&["settings", "set"], &changes[..]].concat())?;
    wait_until("a restart is pending", WAIT_TIMEOUT, || {
        match pending(&cluster, primary)? {
            it if it["shared_buffers"]["new_value"] == "7TB" => Ok(()),
            it => Err(it.to_string()),
        }
    })?;
    let output = cluster.ctl(&["restart", "--pending", "--yes", "--timeout", ROLL_PATIENCE]);
    let output = format!("{:#}", output.expect_err("no host has 7 TB of memory"));
    ensure!(
        output.contains("could not start with max_connections = 80, shared_buffers = 7TB"),
        "{output}"
    );
    cluster.ctl(&["settings", "rollback", "0"])?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.finish()
}

/// The startup process, not the postmaster, refuses a lower `wal_level` while a logical slot exists.
#[test]
fn a_member_falls_back_until_the_cause_is_removed() -> Result<()> {
    let cluster = ClusterBuilder::new("falls-back").members(1, 0).start()?;
    cluster.wait_primary(WAIT_TIMEOUT)?;
    let roll = || cluster.ctl(&["restart", "--pending", "--yes", "--timeout", "90s"]);
    cluster.ctl(&["settings", "set", "parameters.wal_level=logical"])?;
    roll()?;
    cluster.sql(
        0,
        "SELECT pg_create_logical_replication_slot('s', 'pgoutput')::text",
    )?;
    cluster.ctl(&["settings", "set", "parameters.wal_level=replica"])?;
    let output = format!("{:#}", roll().expect_err("the slot prevents the start"));
    ensure!(output.contains("wal_level = replica"), "{output}");
    cluster.wait_primary(WAIT_TIMEOUT)?;
    let restart = cluster.ctl(&["restart", &cluster.members[0].name, "--yes"]);
    let output = format!("{:#}", restart.expect_err("the primary falls back"));
    ensure!(output.contains("wal_level = replica"), "{output}");
    wait_shown(&cluster, 0, "wal_level", "logical")?;
    cluster.sql(0, "SELECT pg_drop_replication_slot('s')::text")?;
    cluster.ctl(&["restart", &cluster.members[0].name, "--yes"])?;
    wait_shown(&cluster, 0, "wal_level", "replica")?;
    cluster.finish()
}

#[test]
fn rapid_settings_changes_leave_a_healthy_cluster() -> Result<()> {
    let storm = Storm {
        changes: 40,
        failovers: 1,
        roll_every: 100,
        seed: 3,
    };
    let seen = storm::run("storm", &storm, &|line| println!("{line}"))?;
    println!("{seen:?}");
    ensure!(seen.accepted >= 15 && seen.refused >= 5, "{seen:?}");
    Ok(())
}

/// A member with a higher value becomes primary, so the others cannot replay further and restart
/// automatically. A value that was raised and later unset does not prevent any start.
#[test]
fn standbys_with_lower_limits_than_new_primary_restart() -> Result<()> {
    let cluster = ClusterBuilder::new("too-little").start()?;
    let old = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let [first, last] = [(old + 1) % 3, (old + 2) % 3];
    let name = |member: usize| cluster.members[member].name.clone();
    cluster.ctl(&["settings", "set", "parameters.max_connections=150"])?;
    cluster.ctl(&["restart", &name(first), "--yes"])?;
    wait_shown(&cluster, first, "max_connections", "150")?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.ctl(&["switchover", "--to", &name(first), "--yes"])?;
    for member in [old, last] {
        wait_shown(&cluster, member, "max_connections", "150")?;
    }
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.ctl(&["settings", "set", "parameters.max_connections="])?;
    // A standby cannot lower the value alone; the primary does so when it restarts.
    for (member, value) in [(last, "150"), (first, "100"), (last, "100")] {
        cluster.ctl(&["restart", &name(member), "--yes"])?;
        cluster.wait_replicating(WAIT_TIMEOUT)?;
        wait_shown(&cluster, member, "max_connections", value)?;
    }
    cluster.finish()
}
