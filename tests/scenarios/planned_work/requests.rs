//! Operator requests through clusterctl.

use anyhow::{Context, Result, ensure};
use cluster_tests::cluster::member::POSTGRES_PORT;
use cluster_tests::faults::network::Cut;
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, holds_for, wait_until};
use serde_json::Value;

use crate::drill::{Drill, LEASE, LONGEST_OUTAGE};

fn switchover_to_best_candidate_and_back_to_a_named_member(cluster: &mut Cluster) -> Result<()> {
    let drill = Drill::begin(cluster)?;
    let first = drill.primary;
    cluster.ctl(&["switchover", "--yes"])?;
    let second = cluster.wait_other_primary(first, WAIT_TIMEOUT)?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    let name = cluster.members[first].name.clone();
    cluster.ctl(&["switchover", "--to", &name, "--yes"])?;
    let third = cluster.wait_other_primary(second, WAIT_TIMEOUT)?;
    ensure!(third == first, "asked for {name}");
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    let (history, outage) = drill.end(cluster)?;
    ensure!(outage < LONGEST_OUTAGE, "{outage:?}");
    ensure!(history.timelines().len() == 3, "{:?}", history.timelines());
    let primary = cluster.wait_primary(WAIT_TIMEOUT)?;
    let missing = cluster.missing(primary, &history)?;
    ensure!(missing.is_empty(), "a switchover lost rows: {missing:?}");
    Ok(())
}
step!(switchover_to_best_candidate_and_back_to_a_named_member);

#[test]
fn restart_of_standby_and_primary() -> Result<()> {
    let cluster = ClusterBuilder::new("restart").start()?;
    let primary = cluster.wait_primary(WAIT_TIMEOUT)?;
    let standby = (primary + 1) % 3;
    let started = "SELECT pg_postmaster_start_time()::text";
    for member in [standby, primary] {
        let before = cluster.sql(member, started)?;
        let name = cluster.members[member].name.clone();
        cluster.ctl(&["restart", &name, "--yes"])?;
        wait_until("another postmaster", WAIT_TIMEOUT, || {
            match cluster.sql(member, started) {
                Ok(now) if now != before => Ok(()),
                seen => Err(format!("{seen:?}")),
            }
        })?;
        cluster.wait_replicating(WAIT_TIMEOUT)?;
    }
    cluster.finish()
}

#[test]
fn reinit_reclones_a_standby() -> Result<()> {
    let cluster = ClusterBuilder::new("reinit").start()?;
    let primary = cluster.wait_primary(WAIT_TIMEOUT)?;
    let standby = (primary + 1) % 3;
    let marker = cluster.members[standby].data_dir().join("old_copy");
    std::fs::write(&marker, "a clone does not have this")?;
    let replaced = cluster.members[standby].data_dir().with_extension("old-1");
    let name = cluster.members[standby].name.clone();
    cluster.ctl(&["reinit", &name, "--yes"])?;
    wait_until("a new copy", WAIT_TIMEOUT, || {
        if marker.exists() {
            Err("the old one".to_owned())
        } else {
            Ok(())
        }
    })?;
    ensure!(
        replaced.join("old_copy").exists(),
        "the old copy is gone at once"
    );
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    wait_until("the replaced copy to be removed", WAIT_TIMEOUT, || {
        if replaced.exists() {
            Err("it is there".to_owned())
        } else {
            Ok(())
        }
    })?;
    cluster.finish()
}

/// At this rate a clone would take 15 minutes.
#[test]
fn running_clone_can_be_replaced_or_cancelled() -> Result<()> {
    let mut cluster = ClusterBuilder::new("given-up").make()?;
    for member in 0..3 {
        let slow = "[postgres]\nclone_rate_limit = \"32kB\"\n";
        cluster.edit_config(member, "[postgres]\n", slow)?;
    }
    // The initial clones run at full speed.
    let fast = |cluster: &Cluster, is_fast: bool| -> Result<()> {
        let (old, new) = if is_fast {
            ("\nclone_rate_limit", "\n#clone_rate_limit")
        } else {
            ("\n#clone_rate_limit", "\nclone_rate_limit")
        };
        (0..3).try_for_each(|member| cluster.edit_config(member, old, new))
    };
    fast(&cluster, true)?;
    cluster.start_all()?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    fast(&cluster, false)?;
    cluster.ctl(&["reload", "--yes"])?;
    let standby = (primary + 1) % 3;
    let name = cluster.members[standby].name.clone();
    let copying = || -> Vec<i32> {
        let all = cluster.members[standby].host.processes().into_iter();
        let tools = all.filter(|(_, name)| name == "pg_basebackup");
        tools.map(|(pid, _)| pid).collect()
    };
    let reinit = |more: &[&str]| -> Result<Vec<i32>> {
        let before = copying();
        let words = ["reinit", &name, "--yes", "--no-wait"];
        cluster.ctl(&[&words[..], more].concat())?;
        wait_until("only a new clone runs", WAIT_TIMEOUT, || match copying() {
            now if !now.is_empty() && now.iter().all(|pid| !before.contains(pid)) => Ok(now),
            now => Err(format!("{before:?}, then {now:?}")),
        })
    };
    let old = cluster.members[standby].data_dir().join("old_copy");
    std::fs::write(&old, "a clone does not have this")?;
    reinit(&[])?;
    reinit(&["--from-primary", "--force"])?;
    let status = cluster.ctl(&["status", "-o", "json"])?;
    let status: serde_json::Value = serde_json::from_str(&status)?;
    let requests = status["requests"].as_array().context("requests")?;
    let open = requests.iter().filter(|it| it["is_open"] == true);
    let [open] = open.collect::<Vec<_>>()[..] else {
        anyhow::bail!("expected exactly one open request: {requests:#?}");
    };
    let id = open["id"].as_str().context("its id")?;
    cluster.ctl(&["cancel", id, "--yes"])?;
    wait_until("no copy under way", WAIT_TIMEOUT, || match copying() {
        none if none.is_empty() => Ok(()),
        some => Err(format!("{some:?}")),
    })?;
    ensure!(cluster.wait_replicating(WAIT_TIMEOUT)? == primary);
    ensure!(old.exists(), "the old data directory was not kept");
    cluster.finish()
}

/// A `clonefrom` standby takes the load off the primary. An unreachable one costs one attempt.
#[test]
fn clone_uses_clonefrom_standby_and_falls_back_to_primary() -> Result<()> {
    let cluster = ClusterBuilder::new("donor").start()?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let [standby, donor] = [(primary + 1) % 3, (primary + 2) % 3];
    let name = |member: usize| cluster.members[member].name.clone();
    let set = ["settings", "set", "clonefrom=true", "--yes", "--member"];
    cluster.ctl(&[&set[..], &[&name(donor)]].concat())?;
    let log = |member: usize| std::fs::read_to_string(cluster.members[member].log());
    let cloned = |from: usize| -> Result<()> {
        let pattern = format!("until the clone is complete ({}: ", name(from));
        let before = log(standby)?.matches(&pattern).count();
        cluster.ctl(&["reinit", &name(standby), "--yes"])?;
        let after = log(standby)?.matches(&pattern).count();
        ensure!(after > before, "no attempt to clone {pattern}");
        cluster.wait_replicating(WAIT_TIMEOUT)?;
        Ok(())
    };
    // A standby is used as the source only after the epoch's first checkpoint.
    wait_until("a clone of the donor", WAIT_TIMEOUT, || {
        cloned(donor).map_err(|error| format!("{error:#}"))
    })?;
    let address = cluster.members[donor].host.address.clone();
    cluster.members[standby].cut(&Cut::PeersPort(vec![address], POSTGRES_PORT))?;
    let old = cluster.members[standby].data_dir().join("old_copy");
    std::fs::write(&old, "a clone does not have this")?;
    // This clone cannot come from the donor.
    cluster.ctl(&["reinit", &name(standby), "--yes"])?;
    ensure!(!old.exists(), "the standby was not re-cloned");
    ensure!(
        log(standby)?.contains("could not connect to the source server"),
        "the donor was not tried"
    );
    cluster.members[standby].heal()?;
    ensure!(cluster.wait_replicating(WAIT_TIMEOUT)? == primary);
    cluster.finish()
}

/// Settings are cluster-wide: any member accepts a change, every member shows it, and a rejected
/// change has no effect.
#[test]
fn settings_are_changed_through_any_member() -> Result<()> {
    let cluster = ClusterBuilder::new("settings").preset("fast").start()?;
    let through = |member: usize, words: &[&str]| {
        let endpoint = cluster.members[member].grpc();
        cluster.ctl(&[&["--endpoints", &endpoint], words].concat())
    };
    for (member, wanted) in [(0, 2), (1, 3), (2, 4)] {
        let k = format!("sync_standbys={wanted}");
        let reason = format!("through {member}");
        through(
            member,
            &["settings", "set", &k, "--yes", "--reason", &reason],
        )?;
        for other in 0..3 {
            wait_until("the change everywhere", WAIT_TIMEOUT, || {
                let shown = cluster
                    .read(other, "/config")
                    .map_err(|error| error.to_string())?;
                let found = shown.json()["k"].clone();
                if found == wanted {
                    Ok(())
                } else {
                    Err(format!("k is {found} on {other}"))
                }
            })?;
        }
        let wrong = through(
            member,
            &[
                "settings",
                "set",
                "sync_standbys=5",
                "min_sync_standbys=0",
                "zones.x=east",
            ],
        );
        let wrong = wrong
            .err()
            .map(|error| format!("{error:#}"))
            .unwrap_or_default();
        ensure!(
            wrong.contains("min_sync_standbys") && wrong.contains("no member x"),
            "{wrong}"
        );
    }
    let name = cluster.members[1].name.clone();
    through(0, &["settings", "set", "nosync=true", "--member", &name])?;
    let history = cluster.ctl(&["settings", "history", "-o", "tsv"])?;
    ensure!(history.contains("through 2"), "{history}");
    ensure!(
        !history.contains("sync_standbys=5") && !history.contains("-> 5"),
        "{history}"
    );
    // Export and re-apply the whole document.
    let file = cluster.folder.join("settings.tsv");
    let document = cluster.ctl(&["settings", "show", "-o", "tsv"])?;
    ensure!(
        document.contains("sync_standbys\t4") && document.contains("nosync\ttrue"),
        "{document}"
    );
    std::fs::write(&file, &document)?;
    let file = file.display().to_string();
    cluster.ctl(&[
        "settings",
        "set",
        "sync_standbys=2",
        "maximum_lag_on_failover=2MB",
        "--yes",
    ])?;
    cluster.ctl(&[
        "settings",
        "apply",
        "--replace",
        &file,
        "--yes",
        "--reason",
        "from a file",
    ])?;
    let again = cluster.ctl(&["settings", "show", "-o", "tsv"])?;
    ensure!(again == document, "{again}, not {document}");
    cluster.finish()
}

/// Two of three databases fail at once while two witnesses keep the quorum. Checks the status
/// before and after, and the suggested command.
#[test]
fn status_reports_sync_standbys_blockers_and_override_command() -> Result<()> {
    let mut cluster = ClusterBuilder::new("confirming")
        .members(3, 2)
        .setting("k = 1")
        .start()?;
    let primary = cluster.wait_primary(WAIT_TIMEOUT)?;
    let status = |cluster: &Cluster| -> Result<Value, String> {
        let text = cluster.ctl(&["status", "-o", "json"]);
        let text = text.map_err(|error| format!("{error:#}"))?;
        serde_json::from_str(&text).map_err(|error| error.to_string())
    };
    let until = |cluster: &Cluster, what: &str, good: &dyn Fn(&Value) -> bool| {
        wait_until(what, WAIT_TIMEOUT, || match status(cluster)? {
            seen if good(&seen) => Ok(seen),
            seen => Err(seen["confirming"].to_string()),
        })
    };
    let confirms = |seen: &Value, count: usize| {
        let found = &seen["confirming"];
        let members = found["members"].as_array().map_or(0, Vec::len);
        let live = seen["rules"].as_array().map_or(0, Vec::len);
        members == count && found["is_proven"] == true && live == 1
    };
    let seen = until(&cluster, "two synchronous standbys", &|seen| {
        confirms(seen, 2)
    })?;
    let found = &seen["confirming"];
    ensure!(found["survivable_standbys"] == 1, "{found}");
    ensure!(found["survivable_with_primary"] == 0, "{found}");
    let [left, lost] = [(primary + 1) % 3, (primary + 2) % 3];
    let name = cluster.members[left].name.clone();
    cluster.ctl(&["settings", "set", "nosync=true", "--member", &name])?;
    until(&cluster, "one synchronous standby", &|seen| {
        confirms(seen, 1)
    })?;
    // Members apply the change at different times.
    wait_until("status shows the reason", WAIT_TIMEOUT, || {
        let screen = cluster.status().map_err(|error| format!("{error:#}"))?;
        let is_reported = screen.contains("not synchronous: is tagged nosync");
        if is_reported { Ok(()) } else { Err(screen) }
    })?;
    wait_until("the primary knows its sync standby", WAIT_TIMEOUT, || {
        let roles = cluster
            .get(primary, "/cluster")
            .map_err(|e| e.to_string())?;
        let is_known = roles.body.contains("sync_standby");
        if is_known { Ok(()) } else { Err(roles.body) }
    })?;

    cluster.members[primary].kill_host()?;
    cluster.members[lost].kill_host()?;
    // The command is suggested once the surviving standby has sealed.
    let seen = until(&cluster, "both missing members and a command", &|seen| {
        let missing = seen["blocked"]["missing"].as_array();
        missing.is_some_and(|all| all.len() == 2) && seen["blocked"]["command"].is_string()
    })?;
    let blocked = &seen["blocked"];
    let command = blocked["command"].as_str().unwrap_or_default().to_owned();
    let expected = format!("clusterctl failover --to {name} --reason");
    ensure!(command.starts_with(&expected), "{blocked}");
    let screen = cluster.ctl(&["status", "--verbose"])?;
    ensure!(screen.contains(&command), "{screen}");
    wait_until(
        "the history records the missing members",
        WAIT_TIMEOUT,
        || {
            let history = cluster.ctl(&["history"]);
            match history.map_err(|error| format!("{error:#}"))? {
                output if output.contains("members-missing") => Ok(()),
                output => Err(output),
            }
        },
    )?;
    cluster.ctl(&[
        "failover",
        "--to",
        &name,
        "--reason",
        "both are burnt",
        "--yes",
    ])?;
    cluster.wait_other_primary(primary, WAIT_TIMEOUT)?;
    let history = cluster.ctl(&["history", "--verbose"])?;
    for words in ["forced by ", "both are burnt", "after 0/", " on timeline "] {
        ensure!(history.contains(words), "{words:?} is not in: {history}");
    }
    cluster.finish()
}

fn paused_cluster_does_not_fail_over_until_resumed(cluster: &mut Cluster) -> Result<()> {
    let old = cluster.wait_primary(WAIT_TIMEOUT)?;
    cluster.ctl(&["pause", "--yes"])?;
    cluster.members[old].kill_host()?;
    // The leader first waits 13 s for a primary that has no successor.
    holds_for("no primary while paused", 5 * LEASE, || {
        match cluster
            .primaries()
            .into_iter()
            .find(|member| *member != old)
        {
            None => Ok(()),
            Some(member) => Err(cluster.members[member].name.clone()),
        }
    })?;
    cluster.ctl(&["resume", "--yes"])?;
    cluster.wait_other_primary(old, WAIT_TIMEOUT)?;
    Ok(())
}
step!(paused_cluster_does_not_fail_over_until_resumed);
